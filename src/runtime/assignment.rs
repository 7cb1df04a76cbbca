//! Chooses the handler and the SELinux level of a new sandbox, for the embedded runtime and containerd.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use shoal_model::CollectTree as _;
use shoal_node::handler::{Handler, HandlerFeatures};
use shoal_node::pod::{PodRuntimeSpec, SandboxAssignment};

use crate::error::Error;
use crate::handlers::HandlerTable;
use crate::images::digest::Digest;
use crate::selinux;

/// The number of MCS categories in common policies.
const CATEGORIES: usize = 1_024;

/// The node's settings for sandboxes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SandboxSettings {
    /// The setting `runtime_handlers`.
    pub handlers: HandlerTable,
    /// The setting `selinux`.
    pub selinux: bool,
}

/// Returns the PID of the process that starts containers.
pub(crate) type FindLauncher = Box<dyn Fn() -> Result<i32, String> + Send + Sync>;

/// Assigns handlers and levels.
pub(crate) struct Assigner {
    settings: SandboxSettings,
    has_shims: bool,
    has_selinux: bool,
    find_launcher: FindLauncher,
    /// The levels of the node's pods, by uid.
    levels: Mutex<BTreeMap<String, String>>,
}

impl Assigner {
    /// `pods` are the existing sandboxes. `has_shims` is true on containerd.
    pub fn new(
        settings: SandboxSettings,
        has_shims: bool,
        find_launcher: FindLauncher,
        pods: impl Iterator<Item = PodRuntimeSpec>,
    ) -> Self {
        let has_selinux = selinux::is_enabled();
        let levels = pods.filter_map(|pod| Some((pod.pod_uid, pod.assigned.selinux_level?)));
        let levels = if has_selinux { levels.collect_tree() } else { BTreeMap::new() };
        let assigner = Self { settings, has_shims, has_selinux, find_launcher, levels: Mutex::new(levels) };
        if let Some(cause) = assigner.selinux_problem().filter(|_| assigner.settings.selinux) {
            tracing::warn!(cause, "SELinux is enforcing, but new pods get no labels");
        }
        assigner
    }

    /// The handlers that are available now.
    pub fn handlers(&self) -> Vec<HandlerFeatures> {
        self.settings.handlers.features(self.has_shims)
    }

    /// Why new pods get no labels although the host enforces SELinux.
    pub fn selinux_problem(&self) -> Option<String> {
        if self.has_selinux && selinux::is_enforcing() { self.check_selinux().err() } else { None }
    }

    /// Returns `spec` with its assignment. `stored` is an earlier sandbox of the same pod, whose volumes have its labels.
    pub fn assign(&self, spec: &PodRuntimeSpec, stored: Option<PodRuntimeSpec>) -> Result<PodRuntimeSpec, Error> {
        let name = spec.handler.as_deref().unwrap_or_default();
        let handler = self.settings.handlers.resolve(name, self.has_shims).map_err(Error::Config)?;
        if let Some(feature) = handler.as_ref().and_then(|handler| unsupported_feature(handler, spec)) {
            return Err(Error::Config(format!("RuntimeClass handler {name:?} does not support {feature}")));
        }
        // gVisor rejects labels, and a virtual machine needs another type than a container.
        let takes_labels = matches!(handler, None | Some(Handler::Oci(_)));
        let selinux_level = match stored {
            _ if !takes_labels => None,
            Some(stored) => stored.assigned.selinux_level,
            None if self.has_selinux && self.settings.selinux && selinux::is_enforcing() && selinux::has_module() => {
                // The assignment is final, so a runtime that is restarting must not leave the pod unconfined.
                let launcher = (self.find_launcher)().map_err(Error::System)?;
                selinux::check_policy(launcher).is_ok().then(|| self.level(spec))
            }
            None => None,
        };
        Ok(PodRuntimeSpec { assigned: SandboxAssignment { handler, selinux_level }, ..spec.clone() })
    }

    /// Frees the level of a removed sandbox.
    pub fn release(&self, pod_uid: &str) {
        self.levels.lock().remove(pod_uid);
    }

    fn check_selinux(&self) -> Result<(), String> {
        if !self.settings.selinux {
            return Err("the setting `selinux` is false".to_owned());
        }
        selinux::check_policy((self.find_launcher)()?)
    }

    fn level(&self, spec: &PodRuntimeSpec) -> String {
        let mut levels = self.levels.lock();
        let requested = spec.selinux.as_ref().map(|options| options.level.clone()).filter(|level| !level.is_empty());
        let level = requested.unwrap_or_else(|| free_level(&spec.pod_uid, &levels));
        levels.insert(spec.pod_uid.clone(), level.clone());
        level
    }
}

fn unsupported_feature(handler: &Handler, spec: &PodRuntimeSpec) -> Option<&'static str> {
    let shares_host = spec.network_namespace.is_none() || spec.ipc_namespace.is_none() || spec.host_pid;
    if spec.user_namespace.is_some() {
        Some("user namespaces")
    } else if shares_host && matches!(handler, Handler::Gvisor(_)) {
        Some("hostNetwork, hostPID or hostIPC")
    } else {
        None
    }
}

/// Picks two categories that no other pod has. The search starts at a hash of the uid, so that a new pod rarely gets the
/// level of files that an earlier one has left.
fn free_level(pod_uid: &str, taken: &BTreeMap<String, String>) -> String {
    let hash = Digest::of(pod_uid.as_bytes()).hex();
    let start = usize::from_str_radix(hash.get(..5).unwrap_or_default(), 16).unwrap_or_default();
    let pairs =
        (start..start + CATEGORIES * CATEGORIES).map(|index| (index / CATEGORIES % CATEGORIES, index % CATEGORIES));
    let mut levels = pairs.filter(|(one, other)| one != other).map(|(one, other)| {
        let (low, high) = (one.min(other), one.max(other));
        format!("s0:c{low},c{high}")
    });
    // There are over 500,000 levels, far more than a node has pods. The empty one would be rejected.
    levels.find(|level| !taken.values().any(|other| other == level)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selinux_levels_are_unique() {
        let mut taken = BTreeMap::new();
        for number in 0..100 {
            let level = free_level("same hash", &taken);
            assert!(level.starts_with("s0:c") && !taken.values().any(|other| *other == level), "{level}");
            taken.insert(number.to_string(), level);
        }
    }

    #[test]
    fn selinux_level_of_an_earlier_sandbox_is_kept() {
        let assigner = Assigner::new(SandboxSettings::default(), false, Box::new(|| Ok(1)), std::iter::empty());
        let pod =
            json!({ "pod_uid": "u", "namespace": "n", "name": "p", "hostname": "", "host_pid": false, "cgroup": "" });
        let pod: PodRuntimeSpec = serde_json::from_value(pod).unwrap();
        let assigned = SandboxAssignment { handler: None, selinux_level: Some("s0:c1,c2".to_owned()) };
        let stored = PodRuntimeSpec { assigned: assigned.clone(), ..pod.clone() };
        assert_eq!(assigner.assign(&pod, Some(stored)).unwrap().assigned, assigned);
        assert_eq!(assigner.assign(&pod, None).unwrap().assigned, SandboxAssignment::default());
    }
}
