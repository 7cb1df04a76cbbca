//! Names of a pod that become names of files, directories and control groups on its node.

use k8s_openapi::api::core::v1::Pod;

use shoal_kube::object::Object;

/// Longest name of an object, and of a file nearly so.
const NAME_BYTES: usize = 253;

/// The first of them that cannot be one. The API has none such; a restored backup or another node may have put one into
/// the log.
pub fn unfit<'a>(object: &'a Object, pod: &'a Pod) -> Option<&'a str> {
    let spec = pod.spec.as_ref();
    let volumes = spec.and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let own = [object.uid(), &*object.key.namespace, &*object.key.name];
    let containers = super::containers::slots(pod).map(|slot| slot.container.name.as_str());
    let containers = containers.chain(super::ephemeral::all(pod).iter().map(|added| added.name.as_str()));
    let names = own.into_iter().chain(containers).chain(volumes.iter().map(|volume| volume.name.as_str()));
    names.into_iter().find(|name| !is_fit(name))
}

fn is_fit(name: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    !name.is_empty() && name.len() <= NAME_BYTES && !name.starts_with('.') && name.bytes().all(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_part_of_a_path() {
        for name in ["web", "a.b-c_1", "6f1d0a1e-5c62-4a0e-9b1c-0d6f3a8f2b11"] {
            assert!(is_fit(name), "{name}");
        }
        for name in ["", ".", "..", ".hidden", "a/b", "../x", "/etc", "a\0", "a:b", "a,b", "a b", "ä", &"a".repeat(254)]
        {
            assert!(!is_fit(name), "{name}");
        }
    }
}
