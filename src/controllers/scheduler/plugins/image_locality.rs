//! `ImageLocality`: nodes that have the pod's images are preferred, the more so the larger and the more widespread these are.

use super::{Inputs, MAX_SCORE, Nodes, Plugin, Prepared};
use crate::scheduler::footprint::containers;
use crate::scheduler::node::{NodeState, image_name};

/// Bytes up to which a node scores nothing, as in kube-scheduler.
const LEAST_BYTES: i64 = 23 << 20;
/// Bytes for each container from which it has the full score.
const MOST_BYTES: i64 = 1000 << 20;

/// Each container's image, with the share of nodes that have it.
struct ImageLocality(Vec<(String, f64)>);

pub(super) fn prepare<'s>(Inputs { demand, .. }: Inputs<'s>, nodes: &Nodes<'s>, asked: &[usize]) -> Prepared<'s> {
    if asked.len() < 2 {
        return None;
    }
    let with_share = |name: String| {
        let holders = nodes.iter().filter(|(_, node)| node.info.images.contains_key(&name)).count();
        (name, holders as f64 / nodes.count() as f64)
    };
    let names = containers(&demand.spec).map(|container| image_name(container.image.as_deref().unwrap_or_default()));
    let images: Vec<_> = names.map(with_share).collect();
    if images.iter().any(|(_, share)| *share > 0.0) { Some(Box::new(ImageLocality(images))) } else { None }
}

impl Plugin for ImageLocality {
    fn score(&self, node: &NodeState) -> i64 {
        let present =
            self.0.iter().filter_map(|(name, share)| Some((*node.info.images.get(name)? as f64 * share) as i64));
        let most = MOST_BYTES * self.0.len() as i64;
        MAX_SCORE * (present.fold(0, i64::saturating_add).clamp(LEAST_BYTES, most) - LEAST_BYTES) / (most - LEAST_BYTES)
    }
}
