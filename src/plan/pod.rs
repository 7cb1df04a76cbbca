//! The life of one pod on its node, pure: what is known goes in, the next actions and the whole status come out.
//!
//! Rooms: `observed` what is known; `action` what is asked, what came of it and what is told; `record` how results
//! change what is known; `build` the way up; `ending` the way down; `containers` one container's next step;
//! `volumes` each volume's; `backoff`,
//! `probe` counters; `status` the report; `adopt` what a restarted node finds; `lost` what follows the loss of its
//! sandbox; `fenced` what a node without a quorum stops; `disk` what it keeps on the node's disk; `names` what may become a path; `log` whose log is meant; `image`, `env`, `resources`,
//! `files`, `security` what specs are built from; `peak` what containers take together, `compute` of what;
//! `runtime_spec` the pod as runtimes take it; `shutdown` the order in which pods end with their machine.

pub mod action;
pub mod adopt;
pub mod backoff;
pub mod build;
pub mod certificate;
pub mod claims;
pub mod compute;
pub mod containers;
pub mod data_users;
pub mod data_volumes;
pub mod disk;
pub mod dynamic_resources;
pub mod ending;
pub mod env;
pub mod env_file;
pub mod ephemeral;
pub mod etc;
pub mod fenced;
pub mod fields;
pub mod files;
pub mod huge_pages;
pub mod image;
pub mod image_change;
pub mod image_volumes;
pub mod log;
pub mod lost;
pub mod names;
pub mod observed;
pub mod peak;
pub mod pod_level;
pub mod probe;
pub mod record;
pub mod recursive_read_only;
pub mod resize;
pub mod resources;
pub mod restart_all;
pub mod restart_rules;
pub mod runtime_spec;
pub mod sandbox_security;
pub mod security;
pub mod selinux;
pub mod shutdown;
mod source_cache;
pub mod start_permission;
pub mod static_pod;
pub mod status;
pub mod swap;
pub mod trust_bundle;

#[cfg(test)]
mod tests;
pub mod volumes;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

pub use action::{ActionOutcome, EndSignal, HookKind, PodAction, PodEvent, PullPolicy};
pub use observed::{ActionFailure, Observed, Terminated};
pub use probe::{ProbeKind, ProbeResult};

use action::Wake;
use fenced::ContainerFence;
use shoal_model::Timestamp;
pub use shoal_node::{deleted_logs, handler};

/// What to do about a pod now.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Step {
    /// Not yet in flight; independent of each other.
    pub actions: Vec<PodAction>,
    /// In flight and still needed. A repeated probe that is missing here must stop.
    pub continued: Vec<PodAction>,
    /// The whole status, as it is to be reported.
    pub status: PodStatus,
    /// When to look again even if nothing happens.
    pub wake_at: Option<Timestamp>,
    /// Nothing is left of the pod, here and in the API.
    pub done: bool,
}

/// Decides the next step of `pod`.
pub fn step(pod: &Pod, observed: &Observed, now: Timestamp) -> Step {
    let mut wake = Wake::default();
    let actions = match (observed.fence, ending::cause(pod, observed, now, &mut wake)) {
        (ContainerFence::Stop { since }, _) if observed.any_running() => {
            fenced::stop(pod, observed, since, now, &mut wake)
        }
        (_, Some(cause)) => ending::actions(pod, observed, cause, now, &mut wake),
        (ContainerFence::Open, None) if observed.start_wait.is_none() => build::actions(pod, observed, now, &mut wake),
        (_, None) => Vec::new(),
    };
    let (continued, actions) = actions.into_iter().partition(|action| observed.in_flight.contains(action));
    Step {
        actions,
        continued,
        status: status::report(pod, observed, now),
        wake_at: wake.0.filter(|at| *at > now),
        done: observed.deleted || (observed.orphaned && observed.is_taken_away()),
    }
}
