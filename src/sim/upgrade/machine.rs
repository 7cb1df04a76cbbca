//! A model of one node for the scenario `upgrade`: its files, its process, its guard and its launcher.

use shoal_procedure::upgrade::node::{
    BinaryInfo, NodeActivity, NodeFailure, NodeUpgradeReport, UpgradeCommand, UpgradeRole,
};
use shoal_procedure::upgrade::operation::Checksum;

/// The versions of the binaries that pass the preflight and then fail.
pub(super) const CRASHING: &str = "crashing";
pub(super) const UNHEALTHY: &str = "unhealthy";
/// The architecture whose binaries are in `other_architectures` of an offer.
pub(super) const OTHER_ARCHITECTURE: &str = "arm64";
/// The seconds that a start takes.
const START_SECONDS: u64 = 2;
/// The seconds that a transfer and its checks take.
const PREPARE_SECONDS: u64 = 2;

/// The content of `selected.json` or `trial.json`.
#[derive(Clone)]
pub(super) struct ModelSelection {
    pub current: BinaryInfo,
    pub previous: Option<BinaryInfo>,
}

#[derive(Clone)]
struct ModelTrial {
    selection: ModelSelection,
    operation: u64,
    deadline: u64,
}

/// One node. Times are seconds since the start of the run.
#[derive(Clone)]
pub(super) struct ModelNode {
    pub name: String,
    /// Never `Leader`: the cluster knows which voter leads.
    pub role: UpgradeRole,
    pub architecture: &'static str,
    pub selected: ModelSelection,
    /// Whether it holds an upload. A restart deletes that.
    pub has_upload: bool,
    trial: Option<ModelTrial>,
    failure: Option<NodeFailure>,
    /// The operation, its binary, and the time at which the checks end.
    prepared: Option<(u64, BinaryInfo, u64)>,
    up_at: u64,
}

impl ModelNode {
    pub fn new(name: String, role: UpgradeRole, architecture: &'static str, binary: &BinaryInfo) -> Self {
        let selected = ModelSelection { current: build_for(binary, architecture), previous: None };
        Self {
            name,
            role,
            architecture,
            selected,
            has_upload: false,
            trial: None,
            failure: None,
            prepared: None,
            up_at: 0,
        }
    }

    pub fn is_up(&self, now: u64) -> bool {
        now >= self.up_at
    }

    /// The selection under which it runs or starts.
    pub fn running(&self) -> &ModelSelection {
        self.trial.as_ref().map_or(&self.selected, |trial| &trial.selection)
    }

    /// Whether another node can fetch this binary from it.
    pub fn serves(&self, sha256: &Checksum) -> bool {
        self.has_upload
            || self.running().current.sha256 == *sha256
            || self.prepared.as_ref().is_some_and(|(_, binary, _)| binary.sha256 == *sha256)
    }

    /// The guard. The crashing binary runs for one second, so that it is seen healthy.
    pub fn tick(&mut self, now: u64) {
        let Some(trial) = &self.trial else { return };
        if now >= trial.deadline || (trial.selection.current.version == CRASHING && now > self.up_at) {
            self.restart_former(now);
        }
    }

    /// Loses power until `until`. The launcher then abandons a trial.
    pub fn lose_power(&mut self, until: u64) {
        self.restart_former(until);
    }

    pub fn report(&self, now: u64, has_leader: bool) -> Option<NodeUpgradeReport> {
        let running = self.is_up(now).then(|| self.running().clone())?;
        let activity = match (&self.trial, &self.prepared) {
            (Some(_), _) => NodeActivity::OnTrial,
            (None, Some((_, _, done_at))) if now < *done_at => NodeActivity::Preparing,
            _ => NodeActivity::Idle,
        };
        Some(NodeUpgradeReport {
            problem: (!has_leader || running.current.version == UNHEALTHY).then(|| "is not Ready".to_owned()),
            running: running.current,
            previous: running.previous,
            enabled: true,
            activity,
            prepared: self.prepared.as_ref().filter(|(_, _, done_at)| now >= *done_at).map(|(id, ..)| *id),
            failure: self.failure.clone(),
            has_quorum: has_leader,
            finalizes_in_seconds: None,
            next_start: None,
            has_volume_job: false,
            architecture: self.architecture.to_owned(),
        })
    }

    /// Executes a command. `binaries` are all that exist. Returns whether the node process has stopped.
    pub fn execute(&mut self, command: UpgradeCommand, binaries: &[BinaryInfo], now: u64) -> bool {
        match command {
            UpgradeCommand::Prepare { operation, source: None, .. } if !self.has_upload => {
                self.failure = Some(NodeFailure { operation, message: "the uploaded binary is gone".to_owned() });
            }
            UpgradeCommand::Prepare { operation, offer, .. } => {
                let mut builds = binaries.iter().map(|binary| build_for(binary, self.architecture));
                let binary = builds.find(|binary| binary.sha256 == *offer.checksum_for(self.architecture));
                self.prepared = binary.map(|binary| (operation, binary, now + PREPARE_SECONDS));
            }
            UpgradeCommand::Switch { operation, target, timeout_seconds } => {
                return self.begin_trial(operation, &target, timeout_seconds, now);
            }
            UpgradeCommand::Confirm(_) => {
                if let Some(trial) = self.trial.take() {
                    self.selected = trial.selection;
                }
            }
            UpgradeCommand::Finalize(_) => self.selected.previous = None,
            UpgradeCommand::Report => {}
        }
        false
    }

    fn begin_trial(&mut self, operation: u64, target: &Checksum, timeout_seconds: u64, now: u64) -> bool {
        let baseline = self.selected.previous.clone().unwrap_or_else(|| self.selected.current.clone());
        let prepared = self.prepared.clone().filter(|(id, ..)| *id == operation).map(|(_, binary, _)| binary);
        let current = prepared.into_iter().chain([baseline.clone()]).find(|binary| binary.sha256 == *target);
        let Some(current) = current.filter(|_| self.trial.is_none()) else { return false };
        let selection = ModelSelection { previous: (baseline != current).then_some(baseline), current };
        self.trial = Some(ModelTrial { selection, operation, deadline: now + timeout_seconds });
        self.failure = None;
        self.start(now);
        true
    }

    fn restart_former(&mut self, time: u64) {
        if let Some(trial) = self.trial.take() {
            self.failure = Some(NodeFailure { operation: trial.operation, message: "returned".to_owned() });
        }
        self.start(time);
    }

    fn start(&mut self, time: u64) {
        self.up_at = time + START_SECONDS;
        self.prepared = None;
        self.has_upload = false;
    }
}

/// The same release for `architecture`.
pub(super) fn build_for(binary: &BinaryInfo, architecture: &str) -> BinaryInfo {
    let other = binary.sha256.as_str().replace('0', "a").parse().ok().filter(|_| architecture == OTHER_ARCHITECTURE);
    BinaryInfo { sha256: other.unwrap_or_else(|| binary.sha256.clone()), ..binary.clone() }
}
