//! Evaluates the `restartPolicyRules` of containers.

use k8s_openapi::api::core::v1::{Container, ContainerRestartRuleOnExitCodes, Pod};

/// The action that restarts all containers of the pod.
pub const RESTART_ALL: &str = "RestartAllContainers";
/// The entry of a Node's `status.declaredFeatures` that the scheduler requires for pods with that action.
pub const NODE_FEATURE: &str = "RestartAllContainersOnContainerExits";
/// The pod condition that is true while a container waits for its turn in such a restart.
pub const RESTARTING: &str = "AllContainersRestarting";

/// The action of the first rule that matches the exit code.
pub fn action(container: &Container, code: i32) -> Option<&str> {
    let matches = |codes: &ContainerRestartRuleOnExitCodes| {
        let is_listed = codes.values.as_ref().is_some_and(|values| values.contains(&code));
        is_listed == (codes.operator == "In")
    };
    let mut rules = container.restart_policy_rules.iter().flatten();
    rules.find(|rule| rule.exit_codes.as_ref().is_some_and(matches)).map(|rule| rule.action.as_str())
}

/// Whether a container of the pod has a rule with [`RESTART_ALL`].
pub fn can_restart_all(pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
    let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == RESTART_ALL)
}
