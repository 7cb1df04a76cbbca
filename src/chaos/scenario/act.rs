//! The kinds of faults that a scenario can inject.

use serde::Deserialize;

/// What goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Act {
    /// `SIGKILL` to the node process and the edge process; a start afterwards.
    Kill,
    /// `SIGSTOP` to the node process and the edge process; `SIGCONT` afterwards.
    Stop,
    /// `SIGKILL` to the node process only; a start afterwards.
    KillNodeProcess,
    /// `SIGTERM` to the node process only; a start afterwards.
    TerminateNodeProcess,
    /// `SIGSTOP` to the node process only; `SIGCONT` afterwards.
    StopNodeProcess,
    /// The machine dies: its links go silent and all its processes are killed, containers included; a start afterwards.
    PowerOff,
    /// Every `fsync` and `fdatasync` on the machine is delayed.
    SlowDisk,
    /// Packets between two nodes are lost.
    Cut,
    /// Packets from the first of two nodes to the second are lost.
    CutOneWay,
    /// Packets between these nodes and all others are lost.
    Isolate,
    /// The disk is full.
    Fill,
    /// `kill -9`, other bytes in the files of the log and the state, and a start afterwards.
    Damage,
    /// `kill -9`, nothing left of the log and the state, and a start afterwards.
    Wipe,
    /// The disk as it was when this began: `kill -9`, the copy put back, and a start.
    Rollback,
    /// `kill -9`, nothing left of the node's data; removed from the cluster, and joined again under its name.
    JoinAgain,
    /// `SIGSTOP` to the process and to the shims that hold its containers, which run on; `SIGCONT` afterwards.
    Freeze,
    /// The same to its containers, too: the machine sleeps, but that its clocks go on.
    Suspend,
    /// `kill -9`; with the identity of that node, which must not vote, others are sent what only voters may ask; and a start.
    Lie,
    /// `kill -9`; with the identity of that node, which must vote, records are written that cannot be decoded; and a start.
    Poison,
    /// A user deletes every object of `kube-system`, over and over, by the API of one node.
    DeleteAnything,
    /// `shoal recover` on one node.
    Recover,
}

impl Act {
    /// As scenarios say it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::KillNodeProcess => "kill-node-process",
            Self::TerminateNodeProcess => "terminate-node-process",
            Self::StopNodeProcess => "stop-node-process",
            Self::PowerOff => "power-off",
            Self::SlowDisk => "slow-disk",
            Self::Cut => "cut",
            Self::CutOneWay => "cut-one-way",
            Self::Isolate => "isolate",
            Self::Fill => "fill",
            Self::Damage => "damage",
            Self::Wipe => "wipe",
            Self::Rollback => "rollback",
            Self::JoinAgain => "join-again",
            Self::Freeze => "freeze",
            Self::Suspend => "suspend",
            Self::Lie => "lie",
            Self::Poison => "poison",
            Self::DeleteAnything => "delete-anything",
            Self::Recover => "recover",
        }
    }

    /// Whether it goes on until it is undone.
    pub fn lasts(self) -> bool {
        self != Self::Recover
    }
}
