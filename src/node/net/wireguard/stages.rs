//! The order in which nodes switch between plain text and encryption, so that none sends what another drops.

use super::record::{TunnelNode, TunnelStage};

/// The next stage of a node, or the nodes that it waits for. `live` includes the node's own published state.
///
/// `Prefer` is left upwards only if all records have `encrypts_all`, and downwards only if none has. Two nodes that
/// see different values of the setting therefore do not leave it in opposite directions.
pub(super) fn next_stage<'a>(
    name: &str,
    stage: TunnelStage,
    is_enabled: bool,
    live: &[&'a TunnelNode],
) -> Result<TunnelStage, Vec<&'a str>> {
    use TunnelStage::{Accept, Off, Prefer, Require};
    // The node missed the switch, or is alone.
    if is_enabled && live.iter().all(|node| node.name == name || node.stage() == Require) {
        return Ok(Require);
    }
    let (next, is_ready): (_, fn(&TunnelNode) -> bool) = match (stage, is_enabled) {
        (Off, false) | (Require, true) => return Ok(stage),
        (Off, true) => return Ok(Accept),
        (Accept, true) => (Prefer, |node| node.stage() >= Accept),
        (Prefer, true) => (Require, encrypts_all),
        (Require, false) => return Ok(Prefer),
        (Prefer, false) => (Accept, |node| !encrypts_all(node)),
        (Accept, false) => (Off, |node| node.stage() <= Accept),
    };
    let is_late = |node: &TunnelNode| !is_ready(node) || (node.name == name && node.stage() != stage && next != Off);
    let late: Vec<_> = live.iter().filter(|node| is_late(node)).map(|node| node.name.as_str()).collect();
    if late.is_empty() { Ok(next) } else { Err(late) }
}

fn encrypts_all(node: &TunnelNode) -> bool {
    node.record.as_ref().is_some_and(|record| record.encrypts_all || record.stage == TunnelStage::Require)
}
