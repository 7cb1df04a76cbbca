//! Tests of the engine, alone and in the model.

mod model;

use std::time::Duration;

use shoal_model::{IpFamily, Timestamp};

use super::*;
use model::Uplink::{KeptPorts, NoFirewall, OneToOne, Public, RandomPorts};
use model::{ModelCluster, PORT, Uplink, engine, key, pods};

const SEEDS: u64 = 3;
/// Nodes 2 and 3 need one of the other two as their relay.
const RELAYED: [Uplink; 4] = [Public, Public, RandomPorts(1), RandomPorts(2)];

fn settled(uplinks: &[Uplink]) -> impl Iterator<Item = ModelCluster> {
    (0..SEEDS).map(move |seed| {
        println!("seed {seed}: {uplinks:?}");
        let mut cluster = ModelCluster::new(seed, true, uplinks);
        assert_heals(&mut cluster, 10);
        cluster
    })
}

#[track_caller]
fn assert_heals(cluster: &mut ModelCluster, seconds: u64) {
    cluster.run(seconds * 1000);
    assert_eq!(cluster.broken_pairs(), []);
}

fn status(cluster: &ModelCluster, from: usize, to: usize) -> TunnelStatus {
    cluster.hosts[from].engine.statuses(cluster.now()).into_iter().find(|peer| peer.node == to.to_string()).unwrap()
}

fn relay(cluster: &ModelCluster, from: usize, to: usize) -> Option<usize> {
    match status(cluster, from, to).path {
        TunnelPath::Direct => None,
        TunnelPath::Relay(name) => name.parse().ok(),
    }
}

fn stages(cluster: &ModelCluster) -> Vec<TunnelStage> {
    cluster.hosts.iter().map(|host| host.engine.stage()).collect()
}

fn node(index: usize) -> TunnelNode {
    TunnelNode {
        name: index.to_string(),
        record: Some(TunnelRecord { key: key(index), port: PORT, stage: TunnelStage::Require, ..Default::default() }),
        addresses: vec![[172, 16, (index / 256) as u8, index as u8].into()],
        pod_cidrs: vec![pods(index)],
        ..TunnelNode::default()
    }
}

fn local() -> TunnelLocal {
    TunnelLocal { is_enabled: true, key: key(0), port: PORT, ..TunnelLocal::default() }
}

fn changes(engine: &mut TunnelEngine, nodes: Vec<TunnelNode>, is_current: bool) -> Vec<PeerChange> {
    engine.set_nodes(nodes, is_current);
    engine.step(&local(), Duration::ZERO).changes
}

#[test]
fn join_connects_within_five_seconds_on_the_best_path() {
    for (voter, first, second, expected) in [
        (Public, Public, RandomPorts(2), None),
        (Public, KeptPorts(1), KeptPorts(2), None),
        (Public, RandomPorts(1), RandomPorts(1), None),
        (OneToOne(9), KeptPorts(1), KeptPorts(1), None),
        (OneToOne(9), KeptPorts(1), RandomPorts(2), Some(0)),
        (Public, NoFirewall(1), NoFirewall(2), Some(0)),
    ] {
        for mut cluster in settled(&[voter, first]) {
            cluster.join(second);
            assert!(cluster.run(12_000) < 5_000);
            assert_eq!(relay(&cluster, 1, 2), expected);
            assert_eq!(cluster.run(40_000), 0);
        }
    }
}

#[test]
fn new_pair_finds_a_relay_without_the_mesh() {
    for mut cluster in settled(&RELAYED[..3]) {
        cluster.mesh_loss_percent = 100;
        cluster.join(RELAYED[3]);
        assert!(cluster.run(20_000) < 5_000);
    }
}

#[test]
fn established_pair_changes_its_path_without_the_mesh() {
    for mut cluster in settled(&[Public; 3]) {
        cluster.mesh_loss_percent = 100;
        cluster.blocked.extend([(1, 2), (2, 1)]);
        assert_heals(&mut cluster, 13);
        cluster.blocked.clear();
        assert_heals(&mut cluster, 25);
        assert_eq!(relay(&cluster, 1, 2), None);
    }
}

#[test]
fn keepalives_are_sent_only_on_direct_paths_that_leave_the_site() {
    for cluster in settled(&[Public, Public, RandomPorts(1), RandomPorts(1), RandomPorts(2)]) {
        let seconds =
            |at: usize| cluster.hosts[at].dump().iter().map(|peer| peer.keepalive_seconds).collect::<Vec<_>>();
        assert_eq!([seconds(0), seconds(2)], [[25; 4], [25, 25, 0, 0]]);
    }
}

#[test]
fn unusable_relay_is_replaced_within_fifteen_seconds() {
    let faults: [fn(&mut ModelCluster, usize); 4] = [
        |cluster, relay| {
            cluster.hosts[relay].is_powered = false;
            cluster.mesh_loss_percent = 100;
        },
        |cluster, relay| cluster.hosts[relay].forwards = false,
        |cluster, relay| cluster.hosts[relay].node.is_voter = false,
        |cluster, relay| cluster.blocked.extend([(relay, 3)]),
    ];
    for fault in faults {
        for mut cluster in settled(&RELAYED) {
            let old = relay(&cluster, 2, 3).unwrap();
            fault(&mut cluster, old);
            assert_heals(&mut cluster, 12);
            assert_eq!(relay(&cluster, 2, 3), Some(1 - old));
        }
    }
}

#[test]
fn relayed_path_becomes_direct_only_while_both_processes_run() {
    for stopped in [1, 2] {
        for mut cluster in settled(&[Public; 3]) {
            cluster.blocked.extend([(1, 2)]);
            assert_heals(&mut cluster, 10);
            cluster.hosts[stopped].is_running = false;
            cluster.blocked.clear();
            assert_eq!(cluster.run(30_000), 0);
            cluster.restart(stopped);
            assert!(cluster.run(8_000) < 500);
            assert_eq!(relay(&cluster, 1, 2), None);
        }
    }
}

#[test]
fn restart_adopts_the_device_without_loss() {
    for mut cluster in settled(&RELAYED) {
        for index in 0..4 {
            let before = cluster.hosts[index].changes;
            cluster.restart(index);
            assert_eq!(cluster.run(8_000), 0);
            // The other two keep searching for a direct path.
            assert!(index >= 2 || cluster.hosts[index].changes == before);
        }
    }
}

#[test]
fn faults_of_a_node_heal() {
    let faults: [fn(&mut ModelCluster); 5] = [
        |cluster| cluster.reboot(0),
        |cluster| cluster.reboot(1),
        |cluster| cluster.hosts[1].uplink = KeptPorts(7),
        |cluster| {
            cluster.hosts[1].local.key = key(99);
            cluster.reboot(1);
        },
        |cluster| {
            cluster.hosts[3].clock_ms -= 3_600_000;
            cluster.hosts[3].uplink = RandomPorts(8);
            cluster.hosts[3].device.clear();
        },
    ];
    for fault in faults {
        for mut cluster in settled(&[Public, KeptPorts(1), KeptPorts(2), RandomPorts(3)]) {
            fault(&mut cluster);
            assert!(cluster.run(25_000) < 10_000);
            assert_eq!(relay(&cluster, 1, 2), None);
        }
    }
}

#[test]
fn rotation_waits_for_a_stopped_process_but_not_for_a_dead_machine() {
    for mut cluster in settled(&[Public, RandomPorts(1), RandomPorts(2), Public]) {
        cluster.hosts[3].node.is_voter = false;
        cluster.run(3_000);
        cluster.hosts[3].is_running = false;
        cluster.hosts[3].node.is_dead = true;
        (0..3).for_each(|index| cluster.hosts[index].local.next_key = Some(key(10 + index)));
        assert_eq!(cluster.run(20_000), 0);
        assert_eq!(cluster.hosts[0].engine.waiting_for(), ["3"]);
        cluster.hosts[3].is_powered = false;
        assert!(cluster.run(20_000) < 1_000);
        assert_eq!(cluster.hosts[0].local.key, key(10));
        assert!(cluster.hosts[0].device.keys().eq(&[key(3), key(11), key(12)]));
        cluster.reboot(3);
        assert_heals(&mut cluster, 10);
    }
}

#[test]
fn rotation_does_not_wait_for_a_relayed_peer() {
    for mut cluster in settled(&RELAYED) {
        cluster.hosts[3].is_running = false;
        cluster.hosts[2].local.next_key = Some(key(12));
        assert!(cluster.run(10_000) < 500);
        assert_eq!(cluster.hosts[2].local.key, key(12));
    }
}

#[test]
fn switch_loses_nothing_even_if_it_is_reversed() {
    for seed in 0..SEEDS * 3 {
        let mut cluster = ModelCluster::new(seed, false, &[Public; 4]);
        let half_way = cluster.random(2_500);
        for (is_enabled, milliseconds) in [(true, half_way), (false, 8_000), (true, 8_000), (false, 200), (true, 8_000)]
        {
            cluster.is_enabled = is_enabled;
            assert_eq!(cluster.run(milliseconds), 0, "seed {seed}");
            let expected = if is_enabled { TunnelStage::Require } else { TunnelStage::Off };
            assert!(milliseconds < 8_000 || stages(&cluster) == [expected; 4], "seed {seed}");
        }
    }
}

#[test]
fn dead_node_follows_a_switch_when_it_returns() {
    for mut cluster in settled(&RELAYED) {
        for (is_enabled, expected) in [(false, TunnelStage::Off), (true, TunnelStage::Require)] {
            cluster.hosts[0].is_powered = false;
            cluster.hosts[0].node.is_dead = true;
            cluster.is_enabled = is_enabled;
            assert_heals(&mut cluster, 15);
            assert_eq!(stages(&cluster)[1..], [expected; 3]);
            cluster.hosts[0].node.is_dead = false;
            cluster.reboot(0);
            assert_heals(&mut cluster, 10);
            assert_eq!(stages(&cluster), [expected; 4]);
        }
    }
}

#[test]
fn blocked_port_is_named_and_delays_the_switch() {
    let mut cluster = ModelCluster::new(0, false, &[Public; 2]);
    cluster.blocked.insert((0, 1));
    cluster.is_enabled = true;
    assert_eq!(cluster.run(20_000), 0);
    assert_eq!(status(&cluster, 0, 1).problem, Some(TunnelProblem::Blocked { port: PORT }));
    cluster.blocked.clear();
    assert_eq!(cluster.run(15_000), 0);
    assert_eq!(stages(&cluster), [TunnelStage::Require; 2]);
    cluster.hosts[1].is_powered = false;
    cluster.run(20_000);
    assert_eq!(status(&cluster, 0, 1).problem, Some(TunnelProblem::Unreachable { port: PORT }));
    assert!(status(&cluster, 0, 1).is_encrypted);
}

#[test]
fn cluster_converges_after_random_faults() {
    let uplinks =
        [KeptPorts(1), Public, KeptPorts(1), RandomPorts(2), OneToOne(3), NoFirewall(4), KeptPorts(5), Public];
    for mut cluster in settled(&uplinks) {
        cluster.mesh_loss_percent = 30;
        for round in 0..30 {
            let [index, other, fault] = [8, 8, 9].map(|limit| cluster.random(limit) as usize);
            match fault {
                0 => cluster.reboot(index),
                1 => cluster.restart(index),
                2 => cluster.hosts[index].is_running = false,
                3 => cluster.hosts[index].local.next_key = Some(key(100 + round)),
                4 => cluster.hosts[index].device.clear(),
                5 => cluster.hosts[index].clock_ms -= 3_600_000,
                6 => cluster.hosts[6].uplink = KeptPorts(100 + round as u8),
                7 => cluster.is_enabled = !cluster.is_enabled,
                _ => cluster.blocked.extend([(index, other)]),
            }
            let pause = cluster.random(4_000);
            cluster.run(pause);
        }
        cluster.is_enabled = true;
        cluster.mesh_loss_percent = 0;
        cluster.blocked.clear();
        cluster.hosts.iter_mut().for_each(|host| host.is_running = true);
        assert_heals(&mut cluster, 60);
        assert!(cluster.run(10_000) < 500);
        assert_eq!(stages(&cluster), [TunnelStage::Require; 8]);
        assert!(cluster.hosts.iter().all(|host| host.local.next_key.is_none() && host.device.len() == 7));
    }
}

#[test]
fn join_or_removal_changes_one_of_a_thousand_peers() {
    let mut engine = engine(0, TunnelStage::Require);
    assert_eq!(changes(&mut engine, (0..1000).map(node).collect(), true).len(), 999);
    let joined = changes(&mut engine, (0..1001).map(node).collect(), true);
    assert!(matches!(&joined[..], [PeerChange::Set(update)] if update.key == key(1000)));
    assert_eq!(changes(&mut engine, (0..1000).map(node).collect(), true), [PeerChange::Remove(key(1000))]);
}

#[test]
fn probes_of_a_thousand_peers_are_limited() {
    for replies in [true, false] {
        let mut engine = engine(0, TunnelStage::Require);
        engine.set_nodes((0..1000).map(node).collect(), true);
        let mut total = 0;
        for now in (0..250).map(|tick| Duration::from_millis(tick * 100)) {
            let actions = engine.step(&local(), now);
            assert!(actions.probes.len() <= 25 && actions.messages.len() <= 25);
            total += actions.probes.len();
            actions.probes.iter().filter(|_| replies).for_each(|probe| engine.on_probe_reply(probe.target, now));
        }
        assert_eq!(total == 999, replies);
    }
}

#[test]
fn outdated_directory_changes_neither_peers_nor_stage() {
    let mut engine = engine(0, TunnelStage::Require);
    engine.set_device(vec![DevicePeer { key: key(77), allowed_ips: vec![pods(1)], ..DevicePeer::default() }]);
    assert_eq!(changes(&mut engine, Vec::new(), true), []);
    assert_eq!(changes(&mut engine, vec![node(0), node(1)], false), []);
    engine.step(&TunnelLocal { is_enabled: false, ..local() }, Duration::ZERO);
    assert_eq!(engine.stage(), TunnelStage::Require);
    assert_eq!(changes(&mut engine, vec![node(0)], true), [PeerChange::Remove(key(77))]);
}

#[test]
fn conflicting_claim_takes_nothing_from_another_node() {
    let address = node(2).addresses[0];
    let with_range = |range: &str| TunnelNode { pod_cidrs: vec![range.parse().unwrap()], ..node(1) };
    for (claimant, problem) in [
        (TunnelNode { record: None, ..node(1) }, TunnelProblem::NoKey),
        (TunnelNode { record: node(0).record, ..node(1) }, TunnelProblem::DuplicateKey("0".into())),
        (TunnelNode { record: node(2).record, ..node(1) }, TunnelProblem::DuplicateKey("2".into())),
        (with_range("10.0.2.0/23"), TunnelProblem::OverlappingRange("2".into())),
        (with_range("0.0.0.0/0"), TunnelProblem::InvalidRange),
        (
            TunnelNode { addresses: vec![address], ..node(1) },
            TunnelProblem::SharedAddress { address, node: "2".into() },
        ),
    ] {
        let mut engine = engine(0, TunnelStage::Require);
        changes(&mut engine, (0..3).map(node).collect(), true);
        assert_eq!(changes(&mut engine, vec![node(0), claimant, node(2)], true).len(), 1, "{problem}");
        assert_eq!(engine.statuses(Duration::ZERO)[0].problem, Some(problem));
        assert_eq!(engine.routes()[1].addresses, [address]);
        assert!(engine.routes()[0].is_encrypted);
    }
}

#[test]
fn worker_gets_no_traffic_for_a_public_address_that_it_does_not_send_from() {
    let foreign = [198, 51, 100, 1].into();
    for uplink in [Public, KeptPorts(1)] {
        let mut cluster = ModelCluster::new(0, true, &[Public, uplink]);
        cluster.hosts[1].node.is_voter = false;
        assert_heals(&mut cluster, 5);
        let before = cluster.hosts[0].dump().remove(0).allowed_ips;
        assert_eq!(before.len(), 3);
        cluster.hosts[1].node.addresses.push(foreign);
        assert_eq!(cluster.run(3_000), 0);
        assert_eq!(cluster.hosts[0].dump()[0].allowed_ips, before);
        assert!(cluster.hosts[0].engine.routes()[0].addresses.contains(&foreign));
        assert_eq!(status(&cluster, 0, 1).problem, Some(TunnelProblem::UnverifiedAddress(foreign)));
    }
}

#[test]
fn record_is_decoded_only_if_it_is_well_formed() {
    let record = node(1).record.unwrap();
    let text = record.to_annotation();
    assert_eq!(TunnelRecord::parse(&text.replace('{', r#"{"later":1,"#)), Some(record));
    for malformed in ["{}".to_string(), text.replace('=', "A"), text + &" ".repeat(1024)] {
        assert_eq!(TunnelRecord::parse(&malformed), None);
    }
}

#[test]
fn oversized_message_is_detected() {
    for (count, length, expected) in [(16, 253, true), (17, 1, false), (1, 254, false)] {
        let mut value = serde_json::to_value(TunnelMessage::default()).unwrap();
        value["relays"] = vec!["a".repeat(length); count].into();
        assert_eq!(serde_json::from_value::<TunnelMessage>(value).unwrap().is_within_limits(), expected);
    }
}

#[test]
fn device_mtu_fits_the_link_and_the_inner_family() {
    use IpFamily::{V4, V6};
    for (link, outer, inner, mtu) in [(1500, V4, V4, 1440), (1500, V6, V4, 1420), (1300, V4, V6, 1280)] {
        assert_eq!(device_mtu(link, outer, inner), mtu);
    }
}

#[test]
fn rotation_is_due_after_the_period_in_either_direction() {
    for (now, period, is_due) in [(109, 10, false), (110, 10, true), (95, 10, false), (50, 10, true), (500, 0, false)] {
        assert_eq!(is_rotation_due(key(0), Timestamp(100), Timestamp(now), Duration::from_micros(period)), is_due);
    }
    let is_due = |now| is_rotation_due(TunnelKey([255; 32]), Timestamp(0), Timestamp(now), Duration::from_millis(1));
    assert_eq!([750, 760].map(is_due), [false, true]);
}

#[test]
fn switch_ends_only_after_the_peers_addresses_are_verified() {
    for seed in 0..10 {
        let mut cluster = ModelCluster::new(seed, false, &[Public; 3]);
        cluster.run(1000 + seed * 100);
        cluster.is_enabled = true;
        for _ in 0..100 {
            cluster.run(100);
            for host in cluster.hosts.iter().filter(|host| host.engine.stage() == TunnelStage::Require) {
                for (route, peer) in host.engine.routes().iter().zip(host.engine.statuses(cluster.now())) {
                    assert_eq!(route.is_at_own_address, peer.path == TunnelPath::Direct, "seed {seed}");
                }
            }
        }
        assert_eq!(stages(&cluster), [TunnelStage::Require; 3]);
    }
}
