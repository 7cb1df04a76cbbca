//! Lowers the default memory sizes on a small host. The usual eviction threshold alone is 40 % of 256 MiB.

use shoal_actors::settings::NodeSettings;
use shoal_runtime::machine::scale_to_memory;

/// Scales the sizes that the user has not set. Caches follow the memory that the node process may use. The eviction
/// threshold follows the host's memory, with which it is compared.
pub(super) fn scale_defaults(node: &mut NodeSettings, host_bytes: u64, process_bytes: u64) {
    let mut protobuf_cache = node.api.protobuf_cache as u64;
    for (setting, value, memory_bytes) in [
        ("agent.least_free_memory", &mut node.agent.reserves.least_free_memory, host_bytes),
        ("api.protobuf_cache", &mut protobuf_cache, process_bytes),
        ("store.cache", &mut node.store.cache, process_bytes),
        ("store.snapshot_bytes", &mut node.store.snapshot_bytes, process_bytes),
    ] {
        let bytes = scale_to_memory(*value, memory_bytes);
        if bytes < *value && !node.local.values.contains_key(setting) {
            tracing::info!(setting, bytes, memory_bytes, "lowered a default because the node has little memory");
            *value = bytes;
        }
    }
    node.api.protobuf_cache = protobuf_cache as usize;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Settings, Sources};

    #[test]
    fn small_host_scales_only_default_sizes() {
        let flags = vec![("store.cache".to_owned(), "64Mi".to_owned())];
        let sources = Sources { file: Some("/dev/null".into()), environment: Vec::new(), flags };
        let loaded = Settings::load(&sources).unwrap().node;
        for (host_mib, process_mib, expected) in [
            (256, 256, [25, 32, 64]),
            (8_192, 512, [100, 64, 64]),
            (8_192, 8_192, [100, 128, 64]),
            (0, 0, [100, 128, 64]),
        ] {
            let mut node = loaded.clone();
            scale_defaults(&mut node, host_mib << 20, process_mib << 20);
            let sizes = [node.agent.reserves.least_free_memory, node.api.protobuf_cache as u64, node.store.cache];
            assert_eq!(sizes.map(|bytes| bytes >> 20), expected, "{host_mib} MiB");
        }
    }
}
