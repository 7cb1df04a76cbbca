//! Which endpoints a node leads clients to: those that serve, near ones where the service asks for it.

use super::facts::EndpointFacts;
use super::{NodeLocation, Reached, Services};
use shoal_model::ObjectKey;

/// How near an endpoint must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Near {
    Anywhere,
    Zone,
    Node,
}

/// What is behind a port of a service, for clients of one node.
#[derive(Debug, Default)]
pub struct Choice<'a> {
    /// Endpoints on any node.
    pub cluster: Vec<Reached<'a>>,
    /// Those of this node.
    pub local: Vec<Reached<'a>>,
}

/// Sorts the endpoints of a port. Those that are going serve where there are no others.
pub fn choose<'a>(services: &'a Services, service: &ObjectKey, port: &'a str, place: &NodeLocation) -> Choice<'a> {
    let facts = services.get(service);
    choose_among(services.behind(service, port).filter(|one| facts.is_none_or(|it| it.admits(one.endpoint))), place)
}

/// Like [`choose`], for the given endpoints.
pub fn choose_among<'a>(endpoints: impl Iterator<Item = Reached<'a>>, place: &NodeLocation) -> Choice<'a> {
    let all: Vec<Reached<'a>> = endpoints.collect();
    let here = |one: &Reached<'_>| one.endpoint.node.as_deref() == Some(&*place.node);
    let local: Vec<Reached<'a>> = all.iter().copied().filter(here).collect();
    let near = nearness(&all, place);
    let mut cluster: Vec<Reached<'a>> =
        all.iter().copied().filter(|one| is_ready(one, place) && is_near(one.endpoint, near, place)).collect();
    if cluster.is_empty() {
        cluster = usable(&all, place);
    }
    Choice { cluster, local: usable(&local, place) }
}

/// Those that are ready; else those that serve while they are going; else, where every node of them is only suspected, all
/// that say that they are ready.
fn usable<'a>(all: &[Reached<'a>], place: &NodeLocation) -> Vec<Reached<'a>> {
    let pick = |fits: &dyn Fn(&Reached<'_>) -> bool| -> Vec<Reached<'a>> {
        all.iter().copied().filter(|one| fits(one)).collect()
    };
    let ready = pick(&|one| is_ready(one, place));
    if !ready.is_empty() {
        return ready;
    }
    let going = pick(&|one| one.endpoint.serving && one.endpoint.terminating && !is_doubted(one.endpoint, place));
    if !going.is_empty() {
        return going;
    }
    pick(&|one| one.endpoint.ready)
}

fn is_ready(one: &Reached<'_>, place: &NodeLocation) -> bool {
    one.endpoint.ready && !is_doubted(one.endpoint, place)
}

fn is_doubted(endpoint: &EndpointFacts, place: &NodeLocation) -> bool {
    endpoint.node.as_deref().is_some_and(|node| place.doubted.contains(node))
}

/// Hints count where every ready endpoint has them and one of them is for this place.
fn nearness(all: &[Reached<'_>], place: &NodeLocation) -> Near {
    let ready = || all.iter().filter(|one| is_ready(one, place)).map(|one| one.endpoint);
    let node = &*place.node;
    if ready().all(|one| !one.for_nodes.is_empty()) && ready().any(|one| one.for_nodes.iter().any(|of| **of == *node)) {
        return Near::Node;
    }
    let mine = |one: &EndpointFacts| place.zone.as_ref().is_some_and(|zone| one.for_zones.contains(zone));
    if ready().all(|one| !one.for_zones.is_empty()) && ready().any(mine) { Near::Zone } else { Near::Anywhere }
}

fn is_near(one: &EndpointFacts, near: Near, place: &NodeLocation) -> bool {
    match near {
        Near::Anywhere => true,
        Near::Zone => place.zone.as_ref().is_some_and(|zone| one.for_zones.contains(zone)),
        Near::Node => one.for_nodes.contains(&place.node),
    }
}
