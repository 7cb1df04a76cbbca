//! The choice of voters on networks with missing links.

use super::links::{LinkReport, LinkTable, only_links};
use super::tests::{LONG, SHORT, TERMS, cluster, settle};
use super::*;

/// The reports of `count` replicas. The first of each pair in `cuts` reports a relay to the second.
fn reports(count: u64, cuts: &[(u64, u64)]) -> Vec<LinkReport> {
    let report = |id| (1..=count).map(|peer| (peer != id).then_some(!cuts.contains(&(id, peer)))).collect();
    (1..=count).map(|id| LinkReport::Peers(report(id))).collect()
}

/// Replicas after surveys that are a minute apart.
fn surveyed(voters: u64, surveys: &[&[LinkReport]]) -> Vec<Replica> {
    let mut replicas = cluster(surveys[0].len() as u64, voters);
    let ids: Vec<u64> = replicas.iter().map(|one| one.id).collect();
    let mut table = LinkTable::default();
    for reports in surveys {
        table.record(&ids, reports, Duration::from_mins(1));
    }
    for replica in &mut replicas {
        replica.links = table.of(replica.id);
    }
    replicas
}

fn lasting(count: u64, voters: u64, cuts: &[(u64, u64)]) -> Vec<Replica> {
    surveyed(voters, &[reports(count, cuts).as_slice(); 3])
}

#[test]
fn voters_are_chosen_by_direct_links() {
    let voters = |count, voters, cuts: &[(u64, u64)]| settle(&mut lasting(count, voters, cuts), &TERMS);
    assert_eq!(voters(3, 1, &[(2, 3)]), [1]);
    assert_eq!(voters(4, 1, &[(2, 3)]), [1, 2, 4]);
    assert_eq!(voters(4, 1, &[(2, 3), (2, 4)]), [1, 3, 4], "two nodes share a NAT");
    assert_eq!(voters(3, 3, &[(2, 3)]), [1, 2, 3], "no copy is given up");
    assert_eq!(voters(4, 3, &[(2, 3)]), [1, 2, 4]);
    assert_eq!(voters(4, 3, &[(2, 3), (2, 4), (3, 4)]), [1, 2, 3], "the standby is no better");
    assert_eq!(voters(4, 3, &[(1, 3), (1, 4)]), [2, 3, 4], "the leader is replaced");
    assert_eq!(voters(4, 3, &[(4, 1), (4, 2), (4, 3)]), [1, 2, 3], "a standby's report unseats no voter");
}

#[test]
fn short_or_interrupted_cuts_change_no_vote() {
    let (cut, healed) = (reports(4, &[(2, 3)]), reports(4, &[]));
    let lost = vec![LinkReport::Missing; 4];
    let unstable_standby = reports(4, &[(2, 3), (1, 4)]);
    for between in [&healed, &lost, &unstable_standby] {
        assert_eq!(next(&surveyed(3, &[&cut, &cut, between, &cut]), &[], &TERMS), None);
    }
}

#[test]
fn failed_voter_takes_precedence_over_links() {
    let mut replicas = lasting(4, 3, &[(1, 3)]);
    replicas[1].health = SHORT;
    assert_eq!(next(&replicas, &[], &TERMS), None);
    let mut replicas = lasting(4, 3, &[(3, 4)]);
    replicas[1].health = LONG;
    assert_eq!(settle(&mut replicas, &TERMS), [1, 3, 4]);
}

#[test]
fn replica_without_link_reports_votes_but_repairs_nothing() {
    let voters = |voters, last| {
        let mut all = reports(4, &[(2, 3)]);
        all[3] = last;
        settle(&mut surveyed(voters, &[all.as_slice(); 3]), &TERMS)
    };
    assert_eq!(voters(1, LinkReport::Unsupported), [1, 2, 4]);
    assert_eq!(voters(3, LinkReport::Unsupported), [1, 2, 3]);
    assert_eq!(voters(1, LinkReport::Missing), [1]);
}

#[test]
fn voters_settle_without_more_indirect_links_on_every_network() {
    let pairs = || (1..=5_u64).flat_map(|one| (one + 1..=5).map(move |other| (one, other)));
    for network in 0..1 << 10 {
        let cuts: Vec<_> =
            pairs().enumerate().filter(|(bit, _)| network & (1 << bit) != 0).map(|(_, cut)| cut).collect();
        for before in [1, 3] {
            let mut replicas = lasting(5, before, &cuts);
            replicas[4].zone = "other".into();
            let voters = settle(&mut replicas, &TERMS);
            let indirect = cuts.iter().filter(|(one, other)| voters.contains(one) && voters.contains(other)).count();
            assert!(indirect <= cuts.iter().filter(|(_, other)| *other <= before).count(), "{cuts:?}: {voters:?}");
            assert!(voters.len() as u64 >= before, "{cuts:?}: {voters:?}");
        }
    }
}

#[test]
fn worker_is_sought_only_if_no_standby_fits() {
    for voters in [1, 3] {
        assert!(Vacancy::find(1, &lasting(4, voters, &[(2, 3)]), &TERMS).is_none());
        let replicas = lasting(3, voters, &[(2, 3)]);
        let vacancy = Vacancy::find(1, &replicas, &TERMS).unwrap();
        assert!(vacancy.fits(&|replica| replica.id <= 2));
        assert!(!vacancy.fits(&|replica| replica.id == 1));
    }
    assert!(Vacancy::find(1, &lasting(4, 3, &[(3, 4)]), &TERMS).is_none());
}

#[test]
fn only_link_is_the_single_common_peer() {
    let nodes = ["a", "b", "c", "d"].map(str::to_owned);
    let found = only_links(&nodes, &reports(3, &[(2, 3)]));
    assert!(found[0].to_string().starts_with("a is the only link between b and c;"), "{found:?}");
    assert!(only_links(&nodes, &reports(4, &[(2, 3)])).is_empty());
}
