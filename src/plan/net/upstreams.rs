//! Which nodes serve the API for others: voters, best first, and the standbys that answer from their copies where no voter
//! does.

use rand::Rng;

use shoal_model::SharedSort as _;

/// A node that serves the API, as the one that looks for one sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upstream {
    /// Its name.
    pub node: String,
    /// Whether gossip has no doubts about it.
    pub well: bool,
    /// Whether it stands in the zone of the node that asks.
    pub near: bool,
}

/// The order to try them in: those that are well, of these the near ones, at random among equals, so that clients spread.
pub fn order(mut upstreams: Vec<Upstream>, rng: &mut dyn Rng) -> Vec<String> {
    upstreams.shared_sort_by_key(|one| (!one.well, !one.near, rng.next_u64()));
    upstreams.into_iter().map(|one| one.node).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;
    use rand_chacha::ChaCha12Rng;

    use super::*;

    #[test]
    fn the_well_come_first_then_the_near_and_equals_take_turns() {
        let all = [("far", true, false), ("one", true, true), ("other", true, true), ("doubted", false, true)];
        let all = all.map(|(node, well, near)| Upstream { node: node.into(), well, near });
        let mut rng = ChaCha12Rng::seed_from_u64(1);
        let mut first = BTreeSet::new();
        for _ in 0..32 {
            let order = order(all.to_vec(), &mut rng);
            assert_eq!(order[2..], ["far", "doubted"]);
            first.insert(order[0].clone());
        }
        assert_eq!(first.len(), 2, "{first:?}");
    }
}
