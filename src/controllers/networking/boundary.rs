//! Adopts the boundary of the pod network in an upgraded cluster: it exempts what is in use, and then closes the rest.

use std::time::Duration;

use rand::Rng;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{Cidr, ObjectKey, Timestamp};
use shoal_plan::cluster::defaults::{self, ClosedDefault};
use shoal_plan::cluster::restore;
use shoal_plan::cluster::settings::{self, NodeSettingsReport};
use shoal_plan::net::boundary::survey::{self, Survey};
use shoal_plan::net::boundary::{self, ALLOW_LINK_LOCAL, ROUTED_FROM};
use shoal_plan::{Command, Controller, Follows, Plan, Selection, Snapshot, select, write};

/// How long a node may take to respond to the survey, and again to apply the setting. A dead node must not keep the
/// cluster open.
const NODE_TIMEOUT: Duration = Duration::from_mins(5);

/// The controller. Its keys are the namespace `kube-system` for link-local addresses, and the settings for the ranges.
#[derive(Debug)]
pub struct NetworkBoundary;

impl Controller for NetworkBoundary {
    fn name(&self) -> &'static str {
        "network-boundary-controller"
    }

    fn follows(&self) -> Follows {
        const SELECTED: &[Selection] =
            &[Selection::of(id::CONFIG_MAPS).within(settings::NAMESPACE).named(settings::NAME), restore::MARK];
        Follows::Selected(&[id::NAMESPACES, id::NODES], SELECTED)
    }

    fn marks(&self, _object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let keys = [(ClosedDefault::LinkLocal, defaults::key()), (ClosedDefault::PrivateRanges, settings::key())];
        keys.into_iter().filter(|(default, _)| default.is_due(snapshot)).map(|(_, key)| key).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        if *key == defaults::key() && ClosedDefault::LinkLocal.is_due(snapshot) {
            Ok(Plan::of(adopt_link_local(snapshot)))
        } else if *key == settings::key() && ClosedDefault::PrivateRanges.is_due(snapshot) {
            adopt_private_ranges(snapshot, now)
        } else {
            Ok(Plan::default())
        }
    }
}

/// A namespace that has the label with any value keeps it, so an administrator can opt out in advance.
fn adopt_link_local(snapshot: &Snapshot) -> Vec<Command> {
    let unlabelled = snapshot.list(id::NAMESPACES, None).filter(|namespace| {
        namespace.key != defaults::key()
            && namespace.is_readable()
            && select::label(namespace, ALLOW_LINK_LOCAL).is_none()
    });
    let body = json!({ "metadata": { "labels": { ALLOW_LINK_LOCAL: "true" } } });
    let commands: Vec<_> = unlabelled.take(write::BURST).map(|one| write::patch(one, body.clone())).collect();
    if commands.is_empty() { vec![ClosedDefault::LinkLocal.put_in_force()] } else { commands }
}

fn adopt_private_ranges(snapshot: &Snapshot, now: Timestamp) -> Result<Plan, DecodeError> {
    let Some(kube_system) = snapshot.get(&defaults::key()) else { return Ok(Plan::default()) };
    let Some(survey) = Survey::current(snapshot) else { return Ok(Plan::of(vec![Survey(now).start(kube_system)])) };
    let is_member = |node: &Object| snapshot.nodes().get(&node.key.name).is_some_and(|entry| entry.has_pod_range());
    let members = || snapshot.list(id::NODES, None).filter(|node| is_member(node));
    let mut plan = Plan::default();
    // Each response is admitted at once: the switch to encryption also refuses outside sources, and skips dead nodes.
    let sources = Cidr::apart(members().filter_map(|node| survey.sources_of(node)).flatten());
    if !sources.is_empty() {
        // The leader creates the ConfigMap if it is missing.
        let Some(config_map) = snapshot.get(&settings::key()) else { return Ok(plan) };
        plan.commands = admit(config_map, &sources, snapshot)?;
    }
    let is_incomplete = members().any(|node| survey.sources_of(node).is_none());
    if !plan.commands.is_empty() || is_incomplete && plan.waits((survey.0 + NODE_TIMEOUT).since(now)) {
        return Ok(plan);
    }
    // A node that closed the ranges before it has read the setting would refuse the sources for a while.
    let digest = boundary::stored_settings(snapshot).digest();
    let is_behind = members().any(|node| NodeSettingsReport::of(node).is_none_or(|report| report.seen != digest));
    if !sources.is_empty() && is_behind && plan.waits((survey.0 + 2 * NODE_TIMEOUT).since(now)) {
        return Ok(plan);
    }
    Ok(Plan::of(vec![ClosedDefault::PrivateRanges.put_in_force()]))
}

/// Adds `sources` to the stored setting. No commands if it covers them.
fn admit(config_map: &Object, sources: &[Cidr], snapshot: &Snapshot) -> Result<Vec<Command>, DecodeError> {
    let stored = boundary::stored_settings(snapshot).values.remove(ROUTED_FROM);
    let stored = stored.map(|value| boundary::parse_ranges(&value));
    if stored.as_ref().is_some_and(|ranges| sources.iter().all(|one| ranges.iter().any(|range| range.covers(*one)))) {
        return Ok(Vec::new());
    }
    // A stored value overrides the nodes' files, so the first one includes the value of this node's file.
    let known = stored.unwrap_or_else(|| boundary::routed_from(snapshot));
    let value = boundary::format_ranges(&survey::condense([&known, sources].concat()));
    let message = format!(
        "outside machines use pod addresses or cluster IPs, so {ROUTED_FROM} is now {value}; check that each range \
         needs that access"
    );
    let mut body = config_map.value()?;
    write::set_at(&mut body, &["data", ROUTED_FROM], value);
    Ok(vec![write::replace(config_map, None, body), write::event(config_map, true, "OutsideSourcesAdmitted", message)])
}

#[cfg(test)]
mod tests;
