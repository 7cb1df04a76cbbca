//! The content of volumes that are made from objects: config maps, secrets, the downward API, and several at once.

use std::collections::BTreeSet;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Pod, Volume, VolumeMount, VolumeProjection};

use super::containers;
use super::fields::SpecInputs;
use super::source_cache::{SourceCache, SourceKind};
use shoal_model::{CollectTree as _, ObjectKey};
pub use shoal_node::volume::{File, Files};

/// Permission bits where a volume says none.
const DEFAULT_MODE: i32 = 0o644;
/// Seconds that a token lives where its source says nothing.
pub const TOKEN_SECONDS: i64 = 3600;
/// Limit for the files of one volume, beyond one copy of each of its ConfigMaps and Secrets.
const MAX_EXTRA_BYTES: usize = 64 << 20;
/// Counted for each file in addition to its path and content.
const FILE_BYTES: usize = 64;

/// The files of a volume that is being built.
struct Payload {
    files: Files,
    remaining_bytes: usize,
}

impl Payload {
    fn insert(&mut self, path: &str, file: File) -> Result<(), String> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(cost_bytes(path, &file.bytes)).ok_or_else(|| {
            let limit = MAX_EXTRA_BYTES >> 20;
            format!("the volume's files exceed the limit of {limit} MiB beyond the size of its ConfigMaps and Secrets")
        })?;
        self.files.insert(path.to_owned(), file);
        Ok(())
    }
}

/// Whether `volume` may be made from the object at `key`, which is cluster-scoped or in its pod's namespace.
pub fn refers_to(volume: &Volume, key: &ObjectKey) -> bool {
    let is_it = |name: &String| *name == *key.name;
    if key.is(shoal_kube::resource::id::CONFIG_MAPS) {
        let projected = projections(volume).filter_map(|source| Some(&source.config_map.as_ref()?.name));
        volume.config_map.iter().map(|source| &source.name).chain(projected).any(is_it)
    } else if key.is(shoal_kube::resource::id::CLUSTER_TRUST_BUNDLES) {
        let mut bundles = projections(volume).filter_map(|source| source.cluster_trust_bundle.as_ref());
        bundles.any(|source| super::trust_bundle::may_select(source, &key.name))
    } else if key.is(shoal_kube::resource::id::POD_CERTIFICATE_REQUESTS) {
        projections(volume).any(|source| source.pod_certificate.is_some())
    } else {
        let projected = projections(volume).filter_map(|source| Some(&source.secret.as_ref()?.name));
        volume.secret.iter().filter_map(|source| source.secret_name.as_ref()).chain(projected).any(is_it)
    }
}

/// Whether volumes can be made from objects of the resource of `key`.
pub fn is_source(key: &ObjectKey) -> bool {
    use shoal_kube::resource::id;
    [id::CONFIG_MAPS, id::SECRETS, id::CLUSTER_TRUST_BUNDLES, id::POD_CERTIFICATE_REQUESTS].iter().any(|one| key.is(*one))
}

/// Whether the volume is made from objects.
pub fn is_from_objects(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Whether the volume shows fields of its pod.
pub fn is_downward(volume: &Volume) -> bool {
    volume.downward_api.is_some() || projections(volume).any(|source| source.downward_api.is_some())
}

/// The sources of a projected volume.
pub fn projections(volume: &Volume) -> impl Iterator<Item = &VolumeProjection> {
    volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten())
}

/// Directories in the volume `name` that containers mount other volumes on. What is mounted in another one of them is
/// that one's.
pub fn mount_points(pod: &Pod, name: &str) -> BTreeSet<String> {
    let mut out = BTreeSet::new();
    for slot in containers::slots(pod) {
        let mounts = slot.container.volume_mounts.as_deref().unwrap_or_default();
        let path = |mount: &VolumeMount| PathBuf::from(&mount.mount_path);
        let roots: BTreeSet<PathBuf> = mounts.iter().filter(|mount| mount.name == name).map(path).collect_tree();
        let Some((first, last)) = roots.first().zip(roots.last()) else { continue };
        // Paths are ordered by component, so the paths inside a directory follow it without a gap.
        let may_be_inside = |other: &PathBuf| other > first && (other < last || other.starts_with(last));
        let sorted: BTreeSet<PathBuf> = mounts.iter().map(path).filter(may_be_inside).collect_tree();
        for own in &roots {
            let following = sorted.range(own.clone()..);
            let inside: BTreeSet<PathBuf> =
                following.map_while(|other| Some(other.strip_prefix(own).ok()?.to_owned())).collect_tree();
            let outermost = |point: &&PathBuf| {
                let mut above = point.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty());
                !point.as_os_str().is_empty() && !above.any(|above| inside.contains(above))
            };
            out.extend(inside.iter().filter(outermost).map(|point| point.to_string_lossy().into_owned()));
        }
    }
    out
}

/// The files of a volume; `None` where it is not made from objects.
///
/// # Errors
/// Why it cannot be made yet.
pub fn of(volume: &Volume, facts: &SpecInputs<'_>) -> Result<Option<Files>, String> {
    let mut out = Payload { files: Files::new(), remaining_bytes: MAX_EXTRA_BYTES };
    let mut cache = SourceCache::default();
    if let Some(source) = &volume.config_map {
        let object = (SourceKind::ConfigMap, source.name.as_str());
        select(object, source.items.as_deref(), source.optional, source.default_mode, facts, &mut cache, &mut out)?;
    } else if let Some(source) = &volume.secret {
        let object = (SourceKind::Secret, source.secret_name.as_deref().unwrap_or_default());
        select(object, source.items.as_deref(), source.optional, source.default_mode, facts, &mut cache, &mut out)?;
    } else if let Some(source) = &volume.downward_api {
        downward(source.items.as_deref(), source.default_mode, facts, &mut out)?;
    } else if let Some(source) = &volume.projected {
        for projection in source.sources.iter().flatten() {
            project(projection, source.default_mode, facts, &mut cache, &mut out)?;
        }
    } else {
        return Ok(None);
    }
    Ok(Some(out.files))
}

fn project(
    source: &VolumeProjection,
    mode: Option<i32>,
    facts: &SpecInputs<'_>,
    cache: &mut SourceCache,
    out: &mut Payload,
) -> Result<(), String> {
    if let Some(map) = &source.config_map {
        return select((SourceKind::ConfigMap, &map.name), map.items.as_deref(), map.optional, mode, facts, cache, out);
    }
    if let Some(one) = &source.secret {
        return select((SourceKind::Secret, &one.name), one.items.as_deref(), one.optional, mode, facts, cache, out);
    }
    if let Some(api) = &source.downward_api {
        return downward(api.items.as_deref(), mode, facts, out);
    }
    if let Some(token) = &source.service_account_token {
        let seconds = token.expiration_seconds.unwrap_or(TOKEN_SECONDS);
        let text = facts.sources.token(token.audience.as_deref().unwrap_or_default(), seconds)?;
        out.insert(&token.path, token_file(facts.pod, text, mode))?;
    }
    // The agent adds the files of `clusterTrustBundle` and `podCertificate` sources.
    Ok(())
}

/// A token is private where the pod says who reads it: by `fsGroup`, or by one user for all containers.
pub fn token_file(pod: &Pod, token: String, mode: Option<i32>) -> File {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let mut users = containers::slots(pod).map(|slot| {
        let own = slot.container.security_context.as_ref().and_then(|own| own.run_as_user);
        u32::try_from(own.or_else(|| context?.run_as_user)?).ok()
    });
    let owner = users.next().flatten().filter(|first| users.all(|user| user == Some(*first)));
    let is_private = owner.is_some() || context.is_some_and(|context| context.fs_group.is_some());
    File { owner, ..file(token.into_bytes(), is_private.then_some(0o600), mode) }
}

fn select(
    (kind, name): (SourceKind, &str),
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    mode: Option<i32>,
    facts: &SpecInputs<'_>,
    cache: &mut SourceCache,
    out: &mut Payload,
) -> Result<(), String> {
    let optional = optional == Some(true);
    let is_first_use = !cache.contains(kind, name);
    let Some(data) = cache.get(kind, name, optional, facts)? else { return Ok(()) };
    if is_first_use {
        out.remaining_bytes += data.iter().map(|(key, bytes)| cost_bytes(key, bytes)).sum::<usize>();
    }
    let Some(items) = items else {
        return data.iter().try_for_each(|(key, bytes)| out.insert(key, file(bytes.clone(), None, mode)));
    };
    for item in items {
        match data.get(&item.key) {
            Some(bytes) => out.insert(&item.path, file(bytes.clone(), item.mode, mode))?,
            None if optional => {}
            None => return Err(format!("references non-existent key: {}", item.key)),
        }
    }
    Ok(())
}

fn downward(
    items: Option<&[DownwardAPIVolumeFile]>,
    mode: Option<i32>,
    facts: &SpecInputs<'_>,
    out: &mut Payload,
) -> Result<(), String> {
    for item in items.unwrap_or_default() {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(field), _) => facts.field(&field.field_path)?,
            (_, Some(resource)) => facts.resource(resource, None)?,
            _ => String::new(),
        };
        out.insert(&item.path, file(text.into_bytes(), item.mode, mode))?;
    }
    Ok(())
}

fn cost_bytes(path: &str, content: &[u8]) -> usize {
    FILE_BYTES + path.len() + content.len()
}

fn file(bytes: Vec<u8>, own: Option<i32>, default: Option<i32>) -> File {
    let mode = own.or(default).unwrap_or(DEFAULT_MODE);
    File { bytes, mode: u32::try_from(mode).unwrap_or(0o644) & 0o777, owner: None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_is_private_only_where_every_container_can_still_read_it() {
        let user = |id: u32| json!({ "runAsUser": id });
        for (of_pod, of_one, expected) in [
            (json!({}), user(7), (0o644, None)),
            (user(7), json!({}), (0o600, Some(7))),
            (user(7), user(8), (0o644, None)),
            (json!({ "fsGroup": 9 }), user(8), (0o600, None)),
        ] {
            let containers = json!([{ "name": "a", "securityContext": of_one }, { "name": "b" }]);
            let spec = json!({ "securityContext": of_pod, "containers": containers });
            let pod = serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap();
            let file = token_file(&pod, String::new(), None);
            assert_eq!((file.mode, file.owner), expected, "{spec}");
        }
    }

    #[test]
    fn only_the_outermost_of_what_is_mounted_in_a_volume_is_a_directory_of_it() {
        let mounts = |list: &[(&str, &str)]| -> Vec<_> {
            list.iter().map(|(name, path)| json!({ "name": name, "mountPath": path })).collect()
        };
        let main =
            mounts(&[("a", "/a"), ("b", "/a/b"), ("c", "/a/b/c"), ("d", "/a/b-d/"), ("e", "/ab"), ("f", "/x/a")]);
        let first = mounts(&[("a", "/x"), ("b", "/x/deep/er")]);
        let container = |name: &str, mounts| json!({ "name": name, "image": "i", "volumeMounts": mounts });
        let spec = json!({ "containers": [container("main", main)], "initContainers": [container("first", first)] });
        let pod: Pod = serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap();
        let points = |name| mount_points(&pod, name).into_iter().collect::<Vec<_>>();
        assert_eq!(points("a"), ["b", "b-d", "deep/er"]);
        assert_eq!(points("b"), ["c"]);
        assert_eq!(points("c"), Vec::<String>::new());
    }
}
