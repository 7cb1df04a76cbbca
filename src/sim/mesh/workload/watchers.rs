//! Who watches: remote actors, one after another, each until it ends.

use rand::RngExt as _;

use super::actors::{COUNTER, FICKLE};
use super::{WorkloadContext, pause};
use crate::mesh::history::Watched;
use shoal_mesh::address::Address;
use shoal_mesh::handle::ActorEnd;
use shoal_world::entropy::Rng;

/// Watches without end.
pub async fn watch_for_ever(context: WorkloadContext, mut rng: Rng) {
    loop {
        pause(&mut rng, 500, 3_000).await;
        let node = context.somebody(&mut rng);
        let actor = if rng.random_bool(0.6) { COUNTER } else { FICKLE };
        let began = context.clock.global();
        let watched =
            Watched { from: context.who.clone(), node: node.clone(), actor: actor.into(), began, ended: Vec::new() };
        let index = context.write(|history| {
            history.watches.push(watched);
            history.watches.len() - 1
        });
        let ended = context.mesh.watch(&Address::new(&node, actor)).await;
        let at = context.clock.global();
        context.shared.trace.note(format!("{} is notified that {actor}@{node} ended: {ended:?}", context.who.node));
        context.write(|history| {
            if let Some(watch) = history.watches.get_mut(index) {
                watch.ended.push((at, ended == ActorEnd::Node));
            }
        });
    }
}
