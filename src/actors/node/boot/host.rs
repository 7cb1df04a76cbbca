//! The host's clock, randomness and disk, and the facts about it that the agent reports and relies on.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::agent::parts::MachineFacts;
use crate::settings::{NodeSettings, RuntimeKind};
use shoal_world::World;
use shoal_world::clock::{Clock, SystemClock};
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SystemEntropy;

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

pub(super) fn world() -> World {
    World {
        clock: clock(),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: shoal_world::task::Tasks::default(),
    }
}

/// Builds for tests may be told to be some days off.
fn clock() -> Arc<dyn Clock> {
    #[cfg(debug_assertions)]
    if let Some(days) = std::env::var("SHOAL_TEST_CLOCK_DAYS").ok().and_then(|days| days.parse::<i64>().ok()) {
        let origin = shoal_model::Timestamp(SystemClock.now().0 + days * 86_400_000_000);
        return Arc::new(shoal_world::clock::VirtualClock::starting_at(origin));
    }
    Arc::new(SystemClock)
}
