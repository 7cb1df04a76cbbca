//! The choice of voters while a link between two simulated replicas is cut.

use super::*;

#[test]
fn only_a_lasting_cut_between_voters_moves_a_vote() {
    let options =
        ClusterOptions { seed: 1, nodes: Some(4), workers: 0, minutes: 0, whole: false, storage: None, outages: None };
    let hand = Hand::default();
    let shared = Shared::new(Trace::new(Arc::new(hand.clone())));
    shared.history.lock().reached = Reached::of(&statistics(&options));
    shared.be_quiet();
    let authorities = Authorities::generate(1).unwrap();
    let sites = sites(&options, 4, &hand, &authorities, &mut Rng::seed_from_u64(1)).unwrap();
    let mut fleet = Fleet::new(options.seed, hand, shared, sites, authorities);
    *fleet.shared.followed_on.lock() = vec![0; FOLLOWERS];
    for slot in 0..4 {
        let raft_id = fleet.next_replica();
        fleet.shared.wanted.lock().insert(slot, Wanted { raft_id, leaving: false });
        fleet.boot(slot).unwrap();
    }
    // The random faults would start after the end of the test.
    let mut storm = Storm::new(&options, 4, Duration::from_hours(1));
    let mut voters_after = |seconds, cuts: &[(usize, usize)]| -> Vec<usize> {
        fleet.net.sky(|sky| sky.cuts = cuts.iter().copied().collect_tree());
        let until = fleet.hand.at() + Duration::from_secs(seconds);
        pass(&mut fleet, &mut storm, until).unwrap();
        (0..4).filter(|slot| fleet.votes(*slot) == Some(true)).collect()
    };
    let before = voters_after(40, &[]);
    let cut = [(before[1], before[2]), (before[2], before[1])];
    assert_eq!(voters_after(20, &cut), before);
    assert_eq!(voters_after(20, &[]), before);
    let after = voters_after(70, &cut);
    assert!(after.len() == 3 && !(after.contains(&before[1]) && after.contains(&before[2])), "{after:?}");
    assert_eq!(voters_after(40, &[]), after);
    fleet.end_all();
}
