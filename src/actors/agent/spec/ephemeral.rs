//! The parts of a container's spec that only ephemeral containers have.

use crate::agent::pod::context::PodContext;
use shoal_plan::pod::ephemeral;
use shoal_runtime::{ContainerId, Phase};

/// The running container whose PID namespace the container `name` joins.
///
/// # Errors
/// If the target is not running, or the node cannot confine the container as it asks.
pub async fn pid_target(site: &PodContext, name: &str) -> Result<Option<ContainerId>, String> {
    check_apparmor(site, name)?;
    let Some(target) = ephemeral::pid_target(&site.pod, name) else { return Ok(None) };
    let states = site.parts.runtime.pod_containers(site.uid()).await.map_err(|error| error.to_string())?;
    let mut running = states.into_iter().filter(|state| matches!(state.phase, Phase::Running { .. }));
    let found = running.find(|state| state.id.container == target).map(|state| state.id);
    found.map(Some).ok_or_else(|| format!("the target container {target:?} is not running"))
}

/// The node checks the other containers when it admits the pod.
fn check_apparmor(site: &PodContext, name: &str) -> Result<(), String> {
    let context = ephemeral::find(&site.pod, name).and_then(|added| added.security_context.as_ref());
    let profile = context.and_then(|context| context.app_armor_profile.as_ref());
    if profile.is_some_and(|profile| profile.type_ != "Unconfined") && !site.parts.node.machine.apparmor {
        return Err("Cannot enforce AppArmor: AppArmor is not enabled on the host".to_owned());
    }
    Ok(())
}
