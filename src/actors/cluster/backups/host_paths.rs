//! Finds the data outside local volumes that a backup saves: the writable host paths of Compose projects, and bound
//! `hostPath` and `local` PersistentVolumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodSpec;
use ring::digest::{SHA256, digest};
use serde::Deserialize as _;
use serde_json::Value;

use shoal_archive::{BackupCoordinator, BackupManifest, HOST_PATH_PREFIX, HostPathState};
use shoal_archive::{HostedVolume, OmittedVolume, RepositoryLocation};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ResourceId, Scope, Timestamp};
use shoal_plan::cluster::restore::mapping;
use shoal_plan::pod::data_users;
use shoal_plan::pod::data_volumes::{self, DataSource};
use shoal_plan::pod::selinux::{SYSTEM_DIRECTORIES, SYSTEM_TREES};
use shoal_plan::select;
use shoal_plan::storage::coverage::BackupCandidate;
use shoal_policy::pod_security::ENFORCE_LABEL;
use shoal_store::{Store, level};
use shoal_view::Stored as _;

/// Stands between the namespace and the path in the `claim` of a Compose project's host path.
pub const PATH_SEPARATOR: &str = "/host path ";
/// Why the data of an annotated claim is not in a backup.
pub(super) const EXCLUDED: &str = "its PersistentVolumeClaim has the annotation shoal.dev/backup=false";
const PROJECT_LABEL: &str = "compose.shoal.dev/project";
/// Beside [`SYSTEM_TREES`], these hold the state of the machine or of a container runtime.
const RUNTIME_TREES: [&str; 6] =
    ["/run", "/sys", "/var/lib/containerd", "/var/lib/docker", "/var/lib/kubelet", "/var/run"];

/// Returns the objects of a resource, in one namespace or in all.
pub type ListObjects<'a> = &'a dyn Fn(ResourceId, Option<&str>) -> Vec<Arc<Object>>;

/// A directory or a file of one node.
#[derive(Debug, Clone, Default)]
pub struct HostPath {
    /// Its name in a repository.
    pub name: String,
    /// `NAMESPACE/NAME` of its claim, or the namespace and the path if it belongs to a Compose project.
    pub claim: String,
    pub path: String,
    /// Empty if it is unknown.
    pub node: String,
    /// Its own PersistentVolume, or the one that pins its project to the node.
    pub volume: String,
    /// `NAMESPACE/NAME` of that volume's claim.
    pub volume_claim: String,
    pub created: Timestamp,
    /// Whether a pod runs on it, so that it must exist.
    pub is_mounted: bool,
    /// Whether that claim has the annotation `shoal.dev/backup=false`.
    pub is_excluded: bool,
    /// Why no backup saves it.
    pub problem: Option<&'static str>,
}

/// The host paths of a cluster.
#[derive(Debug, Default)]
pub struct HostPaths {
    pub paths: Vec<HostPath>,
    /// The empty local volumes that only pin a Compose project to its node. A restore needs them, but no report counts them.
    pub pins: BTreeSet<String>,
}

impl HostPath {
    /// The input of a job on `node`.
    pub fn on(&self, node: &str) -> HostedVolume {
        let object = Value::from(self.path.as_str()).to_string().into();
        HostedVolume { name: self.name.clone(), claim: self.claim.clone(), node: node.to_owned(), object }
    }

    fn omitted(&self, reason: &str) -> OmittedVolume {
        OmittedVolume { name: self.name.clone(), claim: self.claim.clone(), reason: reason.to_owned() }
    }

    fn at(&self, path: &str) -> Self {
        let hash = digest(&SHA256, format!("{} {path}", self.volume_claim).as_bytes());
        let suffix: String = hash.as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        let namespace = self.volume_claim.split('/').next().unwrap_or_default();
        let problem = is_system_path(Path::new(path)).then_some("it is a system directory or a device");
        Self { name: format!("{HOST_PATH_PREFIX}{namespace}_{suffix}"), path: path.to_owned(), problem, ..self.clone() }
    }
}

impl HostPaths {
    pub fn find(objects: ListObjects<'_>) -> Self {
        let mut found = Self::default();
        let claims = objects(id::PERSISTENT_VOLUME_CLAIMS, None);
        let claims: BTreeMap<_, _> = claims.iter().map(|claim| (claim.uid(), claim)).collect_tree();
        for volume in objects(id::PERSISTENT_VOLUMES, None).iter().filter_map(|volume| volume.value().ok()) {
            let Some(claim) = claims.get(text(&volume, "/spec/claimRef/uid")) else { continue };
            let volume_claim = format!("{}/{}", claim.key.namespace, claim.key.name);
            let base = HostPath {
                claim: volume_claim.clone(),
                volume: text(&volume, "/metadata/name").to_owned(),
                volume_claim,
                created: Timestamp::parse(text(&volume, "/metadata/creationTimestamp")).unwrap_or_default(),
                is_excluded: select::annotation(claim, "shoal.dev/backup") == Some("false"),
                ..HostPath::default()
            };
            let path = ["/spec/hostPath/path", "/spec/local/path"].iter().find_map(|field| at(&volume, field).as_str());
            if let Some(node) = mapping::node_of(&volume).filter(|_| mapping::has_data(&volume) && is_pin(claim)) {
                found.pins.insert(base.volume.clone());
                found.paths.extend(of_project(&HostPath { node: node.to_owned(), ..base }, claim, objects));
            } else if let Some(path) = path.filter(|_| text(&volume, "/spec/volumeMode") != "Block") {
                found.paths.push(of_volume(base.at(path), &volume, claim, objects));
            }
        }
        found
    }

    /// Those of a replica's store. Before feature level 13, the nodes save none.
    pub fn of_store(store: &Store) -> Self {
        let mut found = Self::find(&|resource, namespace| {
            let page = store.list(&Scope::resource(resource, namespace), None, None, 0);
            page.iter().flat_map(|page| &page.records).map(|record| Arc::new(record.object())).collect()
        });
        found.paths.retain(|_| store.level() >= level::CLOSED_DEFAULTS);
        found
    }

    /// A repository in a host path would be saved into itself, and grow with each backup.
    pub fn skip_repository(&mut self, location: &str) {
        let Ok(RepositoryLocation::Directory(directory)) = RepositoryLocation::parse(location) else { return };
        let directory = std::path::absolute(&directory).unwrap_or(directory);
        for found in &mut self.paths {
            if directory.starts_with(&found.path) || Path::new(&found.path).starts_with(&directory) {
                found.problem.get_or_insert("it overlaps the repository");
            }
        }
    }

    /// Returns the paths that their nodes can save, and names the others in `manifest`.
    pub async fn survey(&self, coordinator: &BackupCoordinator<'_>, manifest: &mut BackupManifest) -> Vec<&HostPath> {
        let mut by_node: BTreeMap<&str, Vec<&HostPath>> = BTreeMap::new();
        for found in &self.paths {
            match found.problem.or(found.is_excluded.then_some(EXCLUDED)) {
                Some(reason) => manifest.skipped.push(found.omitted(reason)),
                None => by_node.entry(&found.node).or_default().push(found),
            }
        }
        let mut saved = Vec::new();
        for (node, paths) in by_node {
            let survey = coordinator.survey(node, &paths.iter().map(|found| found.on(node)).collect::<Vec<_>>()).await;
            for found in paths {
                let absent = format!("{} does not exist on node {node}", found.path);
                match survey.as_ref().map(|survey| survey.host_path(&found.name)).map_err(Clone::clone) {
                    Ok(HostPathState::Empty | HostPathState::Present | HostPathState::Unfinished) => saved.push(found),
                    Ok(HostPathState::Refused(reason)) => manifest.skipped.push(found.omitted(&reason)),
                    Ok(HostPathState::Missing) if found.is_mounted => manifest.missing.push(found.omitted(&absent)),
                    Ok(HostPathState::Missing) => manifest.skipped.push(found.omitted(&absent)),
                    Ok(HostPathState::Unreadable(error)) | Err(error) => {
                        manifest.missing.push(found.omitted(&format!("node {node}: {error}")));
                    }
                }
            }
        }
        saved
    }

    /// Replaces the pins among the `local` volumes with the paths that a backup should have.
    pub fn adjust(&self, local: impl Iterator<Item = BackupCandidate>) -> Vec<BackupCandidate> {
        let paths = self.paths.iter().filter(|found| found.problem.is_none()).cloned();
        let paths = paths.map(|HostPath { name, claim, created, is_excluded, .. }| BackupCandidate {
            volume: name,
            claim,
            created,
            is_excluded,
        });
        local.filter(|candidate| !self.pins.contains(&candidate.volume)).chain(paths).collect()
    }

    /// Describes the other paths.
    pub fn unsaved(&self) -> impl Iterator<Item = String> {
        let paths = self.paths.iter().filter(|found| !found.is_excluded);
        paths.filter_map(|found| Some(format!("hostPath {} ({}; {})", found.path, found.volume_claim, found.problem?)))
    }

    /// Whether the PersistentVolume `name` is one of the host paths.
    pub fn has_volume(&self, name: &str) -> bool {
        !self.pins.contains(name) && self.paths.iter().any(|found| found.volume == name)
    }

    /// [`data_users::inline_volumes`] without the host paths that were found.
    pub fn other_inline_volumes(&self, pod: &Object) -> Vec<(String, String)> {
        let is_found = |path: &str| {
            let mut near = self.paths.iter().filter(|found| pod.pod_node().is_none_or(|node| node == found.node));
            near.any(|found| {
                found.path == path
                    || (found.problem.is_none() && !found.is_excluded && Path::new(path).starts_with(&found.path))
            })
        };
        let mut volumes = data_users::inline_volumes(pod);
        volumes.retain(|(volume, _)| !volume.strip_prefix("hostPath ").is_some_and(is_found));
        volumes
    }
}

/// Whether no backup may read the path, and no restore may write it.
pub fn is_system_path(path: &Path) -> bool {
    !path.is_absolute()
        || path.components().any(|part| part == Component::ParentDir)
        || SYSTEM_DIRECTORIES.iter().any(|directory| path == Path::new(directory))
        || SYSTEM_TREES.iter().chain(&RUNTIME_TREES).any(|tree| path.starts_with(tree))
}

/// The owner removes the annotation to move a project, and may put it on a claim that has data.
pub(crate) fn is_pin(claim: &Object) -> bool {
    let has_size = || claim.value().is_ok_and(|claim| text(&claim, "/spec/resources/requests/storage") == "16Mi");
    let is_marked = select::annotation(claim, "local.shoal.dev/pinned").is_some();
    select::label(claim, PROJECT_LABEL).is_some()
        && (is_marked || claim.key.name.contains("-host-paths-"))
        && has_size()
}

/// The writable host paths of the workloads that name the claim `pin`. A stopped service has only its template.
fn of_project(base: &HostPath, pin: &Object, objects: ListObjects<'_>) -> Vec<HostPath> {
    let namespace = &*pin.key.namespace;
    let mut paths = BTreeMap::<String, (bool, bool)>::new();
    for user in [id::PODS, id::DEPLOYMENTS, id::JOBS].into_iter().flat_map(|kind| objects(kind, Some(namespace))) {
        let sources = if user.mentions("\"hostPath\"") { sources_of(&user) } else { Vec::new() };
        for source in sources.iter().filter(|_| sources.contains(&DataSource::Claim(pin.key.name.to_string()))) {
            let DataSource::HostPath(path) = source else { continue };
            let (has_pod, is_mounted) = paths.entry(path.clone()).or_default();
            *has_pod |= user.key.is(id::PODS);
            *is_mounted |= is_running(&user);
        }
    }
    // Pod Security admits a template whose pods it rejects.
    let is_privileged = objects(id::NAMESPACES, None)
        .iter()
        .any(|one| *one.key.name == *namespace && select::label(one, ENFORCE_LABEL) == Some("privileged"));
    let mut found: Vec<HostPath> = Vec::new();
    for (path, (has_pod, is_mounted)) in paths {
        let mut new = HostPath { claim: format!("{namespace}{PATH_SEPARATOR}{path}"), is_mounted, ..base.at(&path) };
        if !has_pod && !is_privileged {
            new.problem.get_or_insert("it has no pod, and its namespace is not labelled as privileged");
        }
        // A directory sorts before its entries.
        if !found.iter().any(|outer| outer.problem.is_none() && Path::new(&path).starts_with(&outer.path)) {
            found.push(new);
        }
    }
    found
}

/// A `hostPath` PersistentVolume need not name its node.
fn of_volume(mut found: HostPath, volume: &Value, claim: &Object, objects: ListObjects<'_>) -> HostPath {
    let source = DataSource::Claim(claim.key.name.to_string());
    let mut pods = objects(id::PODS, Some(&claim.key.namespace));
    pods.retain(|pod| pod.mentions(&claim.key.name) && sources_of(pod).contains(&source));
    found.is_mounted = pods.iter().any(|pod| is_running(pod));
    let mut nodes: BTreeSet<String> = pods.iter().filter_map(|pod| pod.pod_node()).map(str::to_owned).collect_tree();
    if nodes.is_empty() {
        let terms = list(volume, "/spec/nodeAffinity/required/nodeSelectorTerms").iter();
        let requirements =
            terms.flat_map(|term| [list(term, "/matchExpressions"), list(term, "/matchFields")]).flatten();
        let values: Vec<&Value> = requirements.flat_map(|requirement| list(requirement, "/values")).collect();
        let all = objects(id::NODES, None).into_iter().map(|node| node.key.name.to_string());
        nodes = all.filter(|node| values.is_empty() || values.iter().any(|value| *value == node)).collect_tree();
    }
    match nodes.pop_first().filter(|_| nodes.is_empty()) {
        Some(node) => found.node = node,
        None => drop(found.problem.get_or_insert("neither its pods nor its node affinity select one node")),
    }
    found
}

fn sources_of(user: &Object) -> Vec<DataSource> {
    let field = if user.key.is(id::PODS) { "/spec" } else { "/spec/template/spec" };
    let spec = user.value().ok().and_then(|object| PodSpec::deserialize(at(&object, field)).ok());
    let volumes = spec.map_or_default(|spec| data_volumes::volumes(&user.key.name, &user.meta, &spec));
    volumes.into_iter().map(|data| data.source).collect()
}

fn is_running(user: &Object) -> bool {
    user.value().is_ok_and(|pod| text(&pod, "/status/phase") == "Running")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_model::{ObjectKey, Revision};
    use shoal_plan::storage::local;

    fn object(resource: ResourceId, namespace: &str, name: &str, mut body: Value) -> Arc<Object> {
        json_patch::merge(&mut body, &json!({ "metadata": { "name": name, "namespace": namespace, "uid": name } }));
        Arc::new(Object::read(ObjectKey::new(resource, namespace, name), Revision(1), body.to_string().into()))
    }

    fn bound(mut spec: Value, claim: Value) -> Vec<Arc<Object>> {
        spec["claimRef"] = json!({ "uid": "c" });
        let volume = json!({ "metadata": { "annotations": { local::STATE: local::PROVISIONED } }, "spec": spec });
        let nodes = ["a", "b"].map(|name| object(id::NODES, "", name, json!({})));
        let claim = object(id::PERSISTENT_VOLUME_CLAIMS, "shop", "c", claim);
        nodes.into_iter().chain([object(id::PERSISTENT_VOLUMES, "", "v", volume), claim]).collect()
    }

    /// Names the claim, and mounts `paths`. `/ro` is mounted read-only.
    fn spec(node: &str, paths: &[&str]) -> Value {
        let volumes = paths.iter().map(|path| json!({ "name": path, "hostPath": { "path": path } }));
        let volumes = volumes.chain([json!({ "name": "c", "persistentVolumeClaim": { "claimName": "c" } })]);
        let container =
            json!({ "name": "main", "volumeMounts": [{ "name": "/ro", "mountPath": "/", "readOnly": true }] });
        json!({ "spec": { "nodeName": node, "containers": [container], "volumes": volumes.collect::<Vec<_>>() } })
    }

    /// `NODE:PATH` of each host path that is saved.
    fn saved(objects: &[Arc<Object>]) -> Vec<String> {
        let mut found = HostPaths::find(&|kind, _| objects.iter().filter(|one| one.key.is(kind)).cloned().collect());
        found.skip_repository("/backups/shoal");
        let saved = found.paths.iter().filter(|found| found.problem.is_none());
        saved.map(|found| format!("{}:{}", found.node, found.path)).collect()
    }

    #[test]
    fn compose_project_has_its_outermost_writable_paths_saved() {
        let metadata = json!({ "labels": { PROJECT_LABEL: "p" }, "annotations": { "local.shoal.dev/pinned": "true" } });
        let pin = json!({ "metadata": metadata, "spec": { "resources": { "requests": { "storage": "16Mi" } } } });
        let csi = json!({ "csi": { "driver": local::PROVISIONER, "volumeAttributes": { "node": "b" } } });
        let mut objects = bound(csi, pin);
        let paths = ["/srv", "/srv/a", "/srv/a/inner", "/srv/ab", "/ro", "/etc/ssl", "/backups", "/data/x.sock"];
        objects.push(object(id::PODS, "shop", "p", spec("b", &paths)));
        let stopped = json!({ "spec": { "template": spec("", &["/stopped"]) } });
        objects.push(object(id::DEPLOYMENTS, "shop", "d", stopped));
        assert_eq!(saved(&objects), ["b:/srv/a", "b:/srv/ab"]);
        let privileged = json!({ "metadata": { "labels": { ENFORCE_LABEL: "privileged" } } });
        objects.push(object(id::NAMESPACES, "", "shop", privileged));
        assert_eq!(saved(&objects), ["b:/srv/a", "b:/srv/ab", "b:/stopped"]);
    }

    #[test]
    fn static_volume_is_saved_if_it_has_one_node() {
        let host = json!({ "hostPath": { "path": "/d" } });
        let term = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "values": ["b"] }] });
        let local =
            json!({ "local": { "path": "/d" }, "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } });
        for (volume, pods, expected) in [
            (host.clone(), &["a"][..], "a:/d"),
            (host.clone(), &["a", "b"], ""),
            (host, &[], ""),
            (local, &[], "b:/d"),
            (json!({ "local": { "path": "/d" }, "volumeMode": "Block" }), &["a"], ""),
            (json!({ "hostPath": { "path": "/d/../etc" } }), &["a"], ""),
        ] {
            let mut objects = bound(volume.clone(), json!({}));
            objects.extend(pods.iter().map(|node| object(id::PODS, "shop", node, spec(node, &[]))));
            assert_eq!(saved(&objects).concat(), expected, "{volume} {pods:?}");
        }
    }
}
