//! Small clusters: what must hold, under random faults and under chosen ones.

use std::time::Duration;

use super::measure;
use super::world::{Weather, World, name};
use shoal_mesh::member::Life;
use shoal_mesh::membership::MembershipSettings;

fn joined(nodes: usize, weather: Weather) -> World {
    let mut world = World::new(7, MembershipSettings::default(), weather);
    for node in 0..nodes {
        world.place();
        world.start(node, &[], if node == 0 { &[] } else { &[0] });
    }
    world.run_for(Duration::from_secs(3));
    world
}

fn lives(world: &World, by: usize) -> Vec<Life> {
    world.view(by).expect("it runs").members.values().map(|member| member.life).collect()
}

#[test]
fn random_faults_break_no_invariant() {
    let seeds: u64 = std::env::var("GOSSIP_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(40);
    let broken: Vec<_> = (0..seeds).filter_map(|seed| super::run(seed).err()).collect();
    let text: String = broken.iter().take(12).map(|violation| format!("{violation}\n")).collect();
    assert!(broken.is_empty(), "{} of {seeds}\n{text}", broken.len());
}

#[test]
fn a_newcomer_knows_everybody_and_what_they_tell_within_a_second() {
    let mut world = joined(40, Weather::default());
    let newcomer = world.place();
    world.start(newcomer, &[], &[5]);
    world.run_for(Duration::from_secs(1));
    let view = world.view(newcomer).expect("it runs");
    assert_eq!(view.members.len(), 41);
    assert!(view.members.values().all(|member| member.meta.version == 1 && member.life == Life::Alive));
    for node in 0..40 {
        assert!(world.view(node).expect("it runs").members.contains_key(&name(newcomer)));
    }
}

#[test]
fn a_seed_that_answers_late_is_asked_again() {
    let mut world = World::new(1, MembershipSettings::default(), Weather { loss: 0.3, ..Weather::default() });
    for _ in 0..2 {
        world.place();
    }
    world.start(1, &[], &[0]);
    world.run_for(Duration::from_secs(20));
    world.start(0, &[], &[]);
    world.run_for(Duration::from_secs(15));
    assert_eq!(lives(&world, 1), [Life::Alive; 2]);
}

#[test]
fn a_node_that_leaves_is_gone_at_once_and_not_dead() {
    let mut world = joined(5, Weather::default());
    world.with(3, shoal_mesh::membership::Membership::leave);
    world.kill(3);
    world.run_for(Duration::from_millis(200));
    for by in [0, 1, 2, 4] {
        assert_eq!(lives(&world, by)[3], Life::Left, "seen by {by}");
    }
    world.start(3, &[], &[0]);
    world.run_for(Duration::from_secs(1));
    assert_eq!(lives(&world, 1)[3], Life::Alive);
}

#[test]
fn a_stopped_node_declares_nobody_dead_and_comes_back_by_itself() {
    for seed in 0..20 {
        let mut world = joined(5, Weather { jitter: Duration::from_millis(seed), ..Weather::default() });
        world.run_for(Duration::from_millis(37 * seed));
        world.pause(2, Duration::from_secs(10));
        world.run_for(Duration::from_secs(9));
        assert_eq!(lives(&world, 0)[2], Life::Dead);
        world.run_for(Duration::from_secs(3));
        for by in 0..5 {
            assert_eq!(lives(&world, by), [Life::Alive; 5], "seen by {by}");
        }
        let counts = world.places[2].core.as_ref().expect("it runs").counts();
        assert_eq!(counts.declared, 0);
        assert!(counts.late >= 1);
    }
}

#[test]
fn two_that_are_cut_but_reach_a_third_stay_alive() {
    let mut world = joined(3, Weather::default());
    world.cuts.extend([(0, 1), (1, 0)]);
    world.run_for(Duration::from_mins(2));
    world.cuts.clear();
    world.cuts.insert((2, 1));
    world.run_for(Duration::from_mins(2));
    for by in 0..3 {
        assert!(world.places[by].core.as_ref().expect("it runs").counts().declared == 0);
    }
}

#[test]
fn halves_that_hold_each_other_for_dead_merge_once_the_cut_heals() {
    let mut world = joined(6, Weather::default());
    for (a, b) in (0..3).flat_map(|a| (3..6).map(move |b| (a, b))) {
        world.cuts.extend([(a, b), (b, a)]);
    }
    world.run_for(Duration::from_secs(40));
    assert_eq!(lives(&world, 0)[3..], [Life::Dead; 3]);
    world.cuts.clear();
    world.run_for(Duration::from_secs(5));
    for by in 0..6 {
        assert_eq!(lives(&world, by), [Life::Alive; 6], "seen by {by}");
    }
}

#[test]
fn one_of_five_that_is_cut_off_does_not_declare_the_rest() {
    let mut world = joined(5, Weather::default());
    for other in 1..5 {
        world.cuts.extend([(0, other), (other, 0)]);
    }
    world.run_for(Duration::from_secs(8));
    assert_eq!(lives(&world, 0)[1..], [Life::Suspect; 4]);
    assert_eq!(lives(&world, 1)[0], Life::Dead);
}

#[test]
fn one_of_nine_that_was_cut_off_for_long_has_nobody_declared_dead_when_it_is_back() {
    for seed in 0..10 {
        let mut world = joined(9, Weather { jitter: Duration::from_millis(seed), ..Weather::default() });
        world.run_for(Duration::from_millis(61 * seed));
        for other in 1..9 {
            world.cuts.extend([(0, other), (other, 0)]);
        }
        // Its health is at its worst by then, which puts its judgement off.
        world.run_for(Duration::from_secs(40));
        assert_eq!(lives(&world, 0)[1..], [Life::Dead; 8]);
        world.cuts.clear();
        for _ in 0..2_000 {
            world.run_for(Duration::from_millis(5));
            for by in 1..9 {
                assert!(!lives(&world, by)[1..].contains(&Life::Dead), "seed {seed}, seen by {by}");
            }
        }
        for by in 0..9 {
            assert_eq!(lives(&world, by), [Life::Alive; 9], "seed {seed}, seen by {by}");
        }
    }
}

#[test]
fn two_whose_others_have_really_died_say_so_to_a_newcomer() {
    let mut world = joined(5, Weather::default());
    for node in 2..5 {
        world.kill(node);
    }
    world.run_for(Duration::from_secs(40));
    assert_eq!(lives(&world, 0)[2..], [Life::Dead; 3]);
    let newcomer = world.place();
    world.start(newcomer, &[], &[0]);
    world.run_for(Duration::from_secs(5));
    for by in [0, 1, newcomer] {
        let view = world.view(by).expect("it runs");
        let living: Vec<_> = view.reachable().map(|member| member.node.clone()).collect();
        assert_eq!(living, [name(0), name(1), name(newcomer)], "seen by {by}");
    }
}

#[test]
fn figures_of_a_small_cluster_are_within_their_bounds() {
    let mut world = measure::acquainted(30, 1, Weather::default());
    let (mean, most) = measure::background(&mut world, Duration::from_secs(10));
    assert!(mean < 3_000.0 && most < 10_000.0, "{mean} {most}");
    let mut times: Vec<_> = (0..5).flat_map(|_| measure::detection(&mut world)).collect();
    times.sort();
    assert!(measure::quantile(&times, 0.99) < Duration::from_millis(2_500), "{times:?}");
    world.weather.loss = 0.25;
    assert!(measure::spread(&mut world, 0.9999).is_some_and(|time| time < Duration::from_millis(1_500)));
    assert_eq!(measure::lives(30, Duration::from_mins(10), 0.2, 1).deaths, 0);
}

#[test]
fn a_node_of_a_large_cluster_talks_to_its_neighbours_only_and_sees_every_death() {
    let mut world = measure::acquainted(120, 1, Weather::default());
    world.places.iter_mut().for_each(|place| place.recipients.clear());
    assert!(measure::spread(&mut world, 1.0).is_some_and(|took| took < Duration::from_secs(1)));
    world.run_for(Duration::from_secs(5));
    let most = world.places.iter().map(|place| place.recipients.len()).max();
    assert_eq!(most, Some(MembershipSettings::default().peers));
    (80..120).for_each(|node| world.kill(node));
    world.run_for(Duration::from_secs(10));
    for node in 0..80 {
        let count = |life| lives(&world, node).into_iter().filter(|one| *one == life).count();
        assert_eq!((count(Life::Alive), count(Life::Dead)), (80, 40));
    }
}

/// Three voters, and others that join through them, one in 10 ms.
fn crowd(nodes: usize, weather: Weather) -> World {
    let mut world = World::new(7, MembershipSettings::default(), weather);
    world.voters = 3;
    for node in 0..nodes {
        world.place();
        world.start(node, &[], &[0, 1, 2][..node.min(3)]);
        world.run_for(Duration::from_millis(10));
    }
    world
}

fn knows_all(world: &World, by: usize) -> bool {
    let view = world.view(by).expect("it runs");
    view.reachable().filter(|member| member.meta.version == 1).count() == world.places.len()
}

#[test]
fn many_that_join_at_once_know_each_other_soon_at_a_small_cost() {
    const NODES: usize = 300;
    let mut world = crowd(NODES, Weather::default());
    world.run_for(Duration::from_secs(3));
    assert_eq!((0..NODES).filter(|by| !knows_all(&world, *by)).collect::<Vec<_>>(), [0; 0]);
    let later = &world.places[NODES / 3..];
    let datagrams = later.iter().map(|place| place.datagrams).sum::<u64>() / later.len() as u64;
    let recipients = later.iter().map(|place| place.recipients.len()).sum::<usize>() / later.len();
    assert!(datagrams < 100 && recipients < 30, "{datagrams} datagrams to {recipients}");
}

#[test]
fn many_that_join_know_each_other_though_datagrams_are_lost_and_a_voter_starts_anew() {
    let mut world = crowd(100, Weather { loss: 0.1, doubled: 0.05, ..Weather::default() });
    world.start(1, &[], &[0]);
    world.run_for(Duration::from_secs(12));
    assert!((0..100).all(|by| knows_all(&world, by)));
}

#[test]
fn one_that_joins_after_a_crowd_is_known_to_all_however_long_after() {
    let mut world = crowd(100, Weather::default());
    for pause in [2, 5, 7, 8, 11, 14, 30] {
        world.run_for(Duration::from_secs(pause));
        let newcomer = world.place();
        world.start(newcomer, &[], &[0, 1, 2]);
        world.run_for(Duration::from_secs(2));
        assert!((0..=newcomer).all(|by| knows_all(&world, by)), "after {pause} s");
    }
}

/// As among thousands, or with much patience.
#[test]
fn journals_that_are_read_rarely_bring_all_arrivals_and_none_is_gossiped() {
    let rarely = Duration::from_mins(10);
    let slow =
        MembershipSettings { journal_each: Duration::from_millis(600), successor_period: rarely, ..Default::default() };
    let mut world = World::new(7, MembershipSettings { sync_period: rarely, ..slow }, Weather::default());
    world.voters = 3;
    let join = |world: &mut World, nodes: std::ops::Range<usize>| {
        for node in nodes {
            world.place();
            world.start(node, &[], &[0, 1, 2][..node.min(3)]);
            world.run_for(Duration::from_secs(2));
        }
        world.places.iter().take(30).skip(3).map(|place| place.datagrams).sum::<u64>()
    };
    let before = join(&mut world, 0..50);
    let sent = join(&mut world, 50..100) - before;
    assert!(sent < 27 * 50, "{sent} datagrams of 27 members, for 50 arrivals");
    world.run_for(Duration::from_mins(2));
    assert!((0..100).all(|by| knows_all(&world, by)));
}

#[test]
fn a_large_cluster_at_rest_says_little_and_sees_deaths_in_seconds_also_while_many_join() {
    let mut world = crowd(100, Weather::default());
    for rest in [2, 60] {
        world.run_for(Duration::from_secs(rest));
        let mut times = measure::detection(&mut world);
        times.sort();
        assert!(measure::quantile(&times, 1.0) < Duration::from_millis(2_500), "{times:?}");
    }
    world.run_for(Duration::from_mins(1));
    let sent = |world: &World| world.places.iter().map(|place| place.datagrams).sum::<u64>();
    let before = sent(&world);
    world.run_for(Duration::from_secs(10));
    assert!(sent(&world) - before < 6 * 100 * 10, "{}", sent(&world) - before);
    (50..100).for_each(|node| world.kill(node));
    world.run_for(Duration::from_secs(5));
    assert_eq!(lives(&world, 0)[..50], [Life::Alive; 50]);
    assert_eq!(lives(&world, 0)[50..], [Life::Dead; 50]);
}

#[test]
fn one_of_a_large_cluster_that_was_cut_off_has_nobody_declared_dead_when_it_is_back() {
    for seconds in [1, 2, 3, 5, 20] {
        let mut world = crowd(40, Weather::default());
        world.run_for(Duration::from_mins(1));
        world.cuts.extend((0..39).flat_map(|other| [(39, other), (other, 39)]));
        world.run_for(Duration::from_secs(seconds));
        world.cuts.clear();
        for _ in 0..200 {
            world.run_for(Duration::from_millis(100));
            assert!(!lives(&world, 0)[..39].contains(&Life::Dead), "after {seconds} s");
        }
        assert!((0..40).all(|by| lives(&world, by) == [Life::Alive; 40]), "after {seconds} s");
    }
}

#[test]
fn halves_of_a_large_cluster_merge_once_the_cut_heals() {
    let mut world = crowd(60, Weather::default());
    world.run_for(Duration::from_mins(1));
    world.cuts.extend((0..25).flat_map(|a| (25..60).flat_map(move |b| [(a, b), (b, a)])));
    world.run_for(Duration::from_mins(1));
    assert_eq!(lives(&world, 59)[..25], [Life::Dead; 25]);
    world.cuts.clear();
    world.run_for(Duration::from_secs(20));
    assert!((0..60).all(|by| lives(&world, by) == [Life::Alive; 60]));
}
