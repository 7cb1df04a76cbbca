//! What a CSIDriver object means for the calls of a node. A driver without one gets the empty spec.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::CSIDriverSpec;

use super::node_volume::NodeVolume;

/// Keys of a volume's context that only the node sets.
const PREFIX: &str = "csi.storage.k8s.io/";
/// The key of the pod's tokens.
pub const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";
const POD_INFO: [&str; 5] = ["pod.name", "pod.namespace", "pod.uid", "serviceAccount.name", "ephemeral"];

/// Whether the driver takes such a volume. Anybody who makes pods can write an inline one, so that needs the driver's consent.
pub fn admits(spec: &CSIDriverSpec, volume: &NodeVolume) -> Result<(), String> {
    let mode = if volume.persistent_volume.is_some() { "Persistent" } else { "Ephemeral" };
    let is_listed =
        spec.volume_lifecycle_modes.as_ref().map_or(mode == "Persistent", |all| all.iter().any(|one| one == mode));
    let why = || format!("volume mode {mode:?} is not among the volumeLifecycleModes of CSIDriver {}", volume.driver);
    is_listed.then_some(()).ok_or_else(why)
}

/// The context of `NodePublishVolume`, but for tokens. Attributes cannot pose as what the node says of the pod.
pub fn volume_context(spec: &CSIDriverSpec, volume: &NodeVolume, pod: &Pod) -> BTreeMap<String, String> {
    let mut context = volume.attributes.clone();
    context.retain(|key, _| key != TOKENS && key.strip_prefix(PREFIX).is_none_or(|name| !POD_INFO.contains(&name)));
    if spec.pod_info_on_mount == Some(true) {
        let (meta, account) = (&pod.metadata, pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone()));
        let is_inline = Some(volume.persistent_volume.is_none().to_string());
        let values = [meta.name.clone(), meta.namespace.clone(), meta.uid.clone(), account, is_inline];
        context.extend(
            POD_INFO.iter().zip(values).map(|(name, value)| (format!("{PREFIX}{name}"), value.unwrap_or_default())),
        );
    }
    context
}

/// Whether `fsGroupPolicy` lets the node change the owner of the volume's files.
pub fn takes_group(spec: &CSIDriverSpec, volume: &NodeVolume) -> bool {
    let is_once =
        volume.persistent_volume.is_none() || volume.access_modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"));
    match spec.fs_group_policy.as_deref() {
        Some("None") => false,
        Some("File") => true,
        _ => is_once && !volume.fs_type.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_is_applied_as_the_policy_says() {
        for (policy, fs_type, mode, expect) in [
            (None, "ext4", "ReadWriteOncePod", true),
            (None, "", "ReadWriteOnce", false),
            (None, "ext4", "ReadWriteMany", false),
            (Some("File"), "", "ReadWriteMany", true),
            (Some("None"), "ext4", "ReadWriteOnce", false),
        ] {
            let spec = CSIDriverSpec { fs_group_policy: policy.map(Into::into), ..Default::default() };
            let volume = NodeVolume {
                persistent_volume: Some("v".into()),
                fs_type: fs_type.into(),
                access_modes: vec![mode.into()],
                ..Default::default()
            };
            assert_eq!(takes_group(&spec, &volume), expect, "{policy:?} {fs_type} {mode}");
        }
    }

    #[test]
    fn an_inline_volume_needs_consent_and_cannot_pose_as_another_pods() {
        let attributes =
            ["csi.storage.k8s.io/pod.namespace", TOKENS, "size"].map(|key| (key.to_owned(), "x".to_owned()));
        let (spec, volume) =
            (CSIDriverSpec::default(), NodeVolume { attributes: attributes.into(), ..Default::default() });
        assert!(admits(&spec, &volume).is_err());
        assert_eq!(Vec::from_iter(volume_context(&spec, &volume, &Pod::default()).into_keys()), ["size"]);
    }
}
