//! The sequence of steps of a run, as a pure function of its seed.
//!
//! A plan is a series of episodes. Each starts and ends with a healthy cluster of all machines. A machine that a fault
//! hits is *lost* until [`OperatorStep::Reconnect`].

use rand::RngExt as _;
use shoal_world::entropy::{Entropy as _, Rng, SeededEntropy};

/// The kinds of episodes. The first `FAULT_KINDS` make a machine unreachable.
const KINDS: u64 = 10;
const FAULT_KINDS: u64 = 7;
/// An upgrade is expensive, so only the multiples of this number have one.
const UPGRADE_EVERY: u64 = 5;
/// A rescue waits for the first copy, so only the multiples of this number have one.
const RESCUE_EVERY: u64 = 4;

/// A machine, chosen when the step starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeChoice {
    Leader,
    Follower,
    /// The machine of the StatefulSet pod with a local volume.
    Database,
    /// The machine of the StatefulSet pod on shared storage.
    Ledger,
    /// The machine of the fenced pod.
    Fenced,
}

/// The peers that the lost machines reach when they boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootNetwork {
    Connected,
    Isolated,
    EachOther,
}

/// The moment of a rescue at which the leader's node process is killed and started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderKill {
    Never,
    /// The target has begun to receive the data.
    Staged,
    /// The data is in its place on the target.
    Installed,
    /// The PersistentVolume names the target.
    Assigned,
}

/// An operator's action, a fault, or an observation. `docs/internals/chaos.md` describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorStep {
    Deploy,
    Drain(NodeChoice),
    Leave(NodeChoice),
    OutOfService,
    ForceLeave,
    Join,
    Recover,
    Backup,
    Restore,
    Demote(NodeChoice),
    Promote,
    Upgrade,
    AwaitCopy,
    Rescue(LeaderKill),
    PowerOff(NodeChoice),
    /// Powers off all voters except this one.
    LoseQuorum(NodeChoice),
    Cut(NodeChoice),
    HangDisk(NodeChoice),
    HangDiskAndCut(NodeChoice),
    SwitchOn(BootNetwork),
    Reconnect,
    Settle,
    Scale,
}

/// Returns the steps of a seed. Consecutive seeds start with consecutive kinds of episodes; the rest is random.
pub fn steps(seed: u64, episodes: u8) -> Vec<OperatorStep> {
    let rng = &mut SeededEntropy::new(seed).fork();
    let first = seed.wrapping_sub(1) % KINDS;
    let mut steps = vec![OperatorStep::Deploy, OperatorStep::Settle];
    steps.extend(episode(first, seed, rng));
    if seed.is_multiple_of(UPGRADE_EVERY) {
        steps.extend([OperatorStep::Upgrade, OperatorStep::Settle]);
    }
    if seed.is_multiple_of(RESCUE_EVERY) {
        steps.extend(rescue_episode(seed / RESCUE_EVERY));
    }
    for index in 1..episodes {
        let kinds = if index == 1 && first >= FAULT_KINDS { FAULT_KINDS } else { KINDS };
        let (before, after) = match rng.random_range(0..3_u8) {
            0 => (vec![OperatorStep::Backup], vec![OperatorStep::Restore, OperatorStep::Settle]),
            1 => (
                vec![OperatorStep::Demote(any_subject(rng)), OperatorStep::Settle],
                vec![OperatorStep::Promote, OperatorStep::Settle],
            ),
            _ => (Vec::new(), Vec::new()),
        };
        let (kind, variant) = (rng.random_range(0..kinds), rng.random());
        steps.extend([before, episode(kind, variant, rng), after].concat());
    }
    steps.push(OperatorStep::Scale);
    steps
}

fn episode(kind: u64, variant: u64, rng: &mut Rng) -> Vec<OperatorStep> {
    use BootNetwork::{Connected, EachOther, Isolated};
    use OperatorStep::{ForceLeave, Join, LoseQuorum, OutOfService, PowerOff, Reconnect, Recover, SwitchOn};
    let subject = any_subject(rng);
    let survivor = if rng.random() { NodeChoice::Leader } else { NodeChoice::Follower };
    let boot_one = SwitchOn(if rng.random() { Connected } else { Isolated });
    let boot_voters = SwitchOn(match variant % 3 {
        0 => Isolated,
        1 => Connected,
        _ => EachOther,
    });
    let mut steps = match kind {
        0 => vec![LoseQuorum(survivor), Recover, ForceLeave, boot_voters, Reconnect, Join],
        1 => vec![PowerOff(NodeChoice::Ledger), OutOfService, SwitchOn(Isolated), Reconnect],
        2 => vec![OperatorStep::HangDiskAndCut(NodeChoice::Fenced), Reconnect],
        3 => vec![PowerOff(subject), OutOfService, ForceLeave, boot_one, Reconnect, Join],
        4 => vec![PowerOff(subject), boot_one, Reconnect],
        5 => vec![OperatorStep::Cut(subject), Reconnect],
        6 if (variant / KINDS).is_multiple_of(2) => vec![LoseQuorum(survivor), boot_one, Reconnect],
        6 => vec![LoseQuorum(survivor), Recover, boot_voters, Reconnect],
        7 => vec![OperatorStep::Drain(subject)],
        8 => vec![OperatorStep::Leave(subject), Join],
        _ => vec![OperatorStep::HangDisk(subject), Reconnect],
    };
    steps.push(OperatorStep::Settle);
    steps
}

fn rescue_episode(variant: u64) -> [OperatorStep; 6] {
    use OperatorStep::{AwaitCopy, PowerOff, Reconnect, Rescue, Settle, SwitchOn};
    let kill = match variant % 4 {
        0 => LeaderKill::Never,
        1 => LeaderKill::Staged,
        2 => LeaderKill::Installed,
        _ => LeaderKill::Assigned,
    };
    let network = if variant.is_multiple_of(2) { BootNetwork::Isolated } else { BootNetwork::Connected };
    [AwaitCopy, PowerOff(NodeChoice::Database), Rescue(kill), SwitchOn(network), Reconnect, Settle]
}

fn any_subject(rng: &mut Rng) -> NodeChoice {
    match rng.random_range(0..5_u8) {
        0 => NodeChoice::Leader,
        1 => NodeChoice::Follower,
        2 => NodeChoice::Database,
        3 => NodeChoice::Ledger,
        _ => NodeChoice::Fenced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    fn shipped(seed: u64) -> Vec<OperatorStep> {
        let scenario = Scenario::parse(include_str!("../../../config/chaos/operator.toml")).unwrap();
        steps(seed, scenario.operator.unwrap().episodes)
    }

    #[test]
    fn twenty_seeds_cover_every_action_and_fault() {
        let all = format!("{:?}", (1..=20).flat_map(shipped).collect::<Vec<_>>());
        let expected = "Join Drain Leave OutOfService ForceLeave Recover Backup Restore Demote Promote Upgrade PowerOff \
                        LoseQuorum Cut HangDisk( HangDiskAndCut SwitchOn(Connected) SwitchOn(Isolated) SwitchOn(EachOther) \
                        Rescue(Never) Rescue(Staged) Rescue(Installed) Rescue(Assigned)";
        for step in expected.split_whitespace() {
            assert!(all.contains(&format!(" {step}")), "no seed has {step}");
        }
    }

    #[test]
    fn the_seeds_of_the_planted_faults_start_with_their_situations() {
        assert_eq!(
            shipped(1)[3..6],
            [OperatorStep::Recover, OperatorStep::ForceLeave, OperatorStep::SwitchOn(BootNetwork::Connected)]
        );
        let stale_boot = [
            OperatorStep::PowerOff(NodeChoice::Ledger),
            OperatorStep::OutOfService,
            OperatorStep::SwitchOn(BootNetwork::Isolated),
        ];
        assert_eq!(shipped(2)[2..5], stale_boot);
        assert_eq!(shipped(3)[2], OperatorStep::HangDiskAndCut(NodeChoice::Fenced));
    }

    #[test]
    fn plans_are_reproducible_and_bring_every_machine_back() {
        for seed in 0..200 {
            let plan = steps(seed, 4);
            assert_eq!(plan, steps(seed, 4));
            assert_ne!(plan, steps(seed + 1, 4));
            let (mut is_off, mut is_lost, mut is_removed) = (false, false, false);
            for step in plan {
                match step {
                    OperatorStep::PowerOff(_) | OperatorStep::LoseQuorum(_) => (is_off, is_lost) = (true, true),
                    OperatorStep::Cut(_) | OperatorStep::HangDisk(_) | OperatorStep::HangDiskAndCut(_) => {
                        is_lost = true;
                    }
                    OperatorStep::Leave(_) | OperatorStep::ForceLeave => is_removed = true,
                    OperatorStep::Recover | OperatorStep::OutOfService | OperatorStep::Rescue(_) => {
                        assert!(is_off, "seed {seed}");
                    }
                    OperatorStep::SwitchOn(_) => is_off = false,
                    OperatorStep::Reconnect => is_lost = false,
                    OperatorStep::Join => is_removed = false,
                    _ => assert!(!is_off && !is_lost && !is_removed, "seed {seed}: {step:?}"),
                }
            }
        }
    }
}
