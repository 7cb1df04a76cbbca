//! Collects the facts about the host that the agent reports and relies on.

use std::collections::BTreeMap;

use crate::agent::parts::MachineFacts;
use crate::settings::{NodeSettings, RuntimeKind};

/// `runtime` is the name of the container runtime in use.
pub(super) fn facts(settings: &NodeSettings, runtime: &str) -> MachineFacts {
    let facts = shoal_runtime::machine::facts(&settings.data);
    MachineFacts {
        cpus: facts.cpus,
        memory_bytes: facts.memory_bytes,
        huge_pages: match settings.runtime {
            RuntimeKind::Hollow => BTreeMap::new(),
            _ => shoal_runtime::cgroup::hugetlb::pools(),
        },
        disk_bytes: facts.disk_bytes,
        machine_id: facts.machine_id,
        system_uuid: facts.system_uuid,
        boot_id: facts.boot_id,
        kernel_version: facts.kernel_version,
        os_image: facts.os_image,
        architecture: facts.architecture,
        apparmor: settings.runtime != RuntimeKind::Hollow && shoal_runtime::apparmor::prepare(),
        selinux: settings.runtime != RuntimeKind::Hollow && shoal_runtime::selinux::is_enabled(),
        user_namespaces: matches!(runtime, "embedded" | "containerd" | "cri")
            && shoal_runtime::userns::is_supported(&[&settings.data, &settings.run]),
    }
}
