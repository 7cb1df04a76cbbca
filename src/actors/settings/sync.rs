//! The task `settings-sync`: applies the cluster settings to this node and reports the outcome on its Node. On the
//! leader it also maintains the ConfigMap (see [`shoal_plan::cluster::settings`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorProcessingErr;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::wireguard::drop_early_encryption;
use super::{NodeSettings, RuntimeKind, SavedSettings};
use crate::cluster::cluster_config::ClusterConfig;
use crate::executor::Executor;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_api::credentials::oidc::Issuer;
use shoal_api::server::service::Service;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, IpFamily, ObjectKey, Revision, Scope};
use shoal_plan::Command;
use shoal_plan::cluster::encryption;
use shoal_plan::cluster::restore;
use shoal_plan::cluster::settings::{
    self, FIXED, NAME, NAMESPACE, NodeSettingsReport, REPORT, SettingNotice, SettingProblem, SettingScope,
    SettingValues, StoredSettings, encryption_default,
};
use shoal_registry::admission::PodSecuritySettings;
use shoal_store::{ReplicaRole, Store, level};
use shoal_view::{ObjectCache, Stored as _, Watcher};
use shoal_world::clock::Clock;
use shoal_world::tick;

/// The interval until the cache is filled and the Node exists.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of attempts to create the ConfigMap at that interval.
const MAX_EARLY_TURNS: u8 = 50;
/// The interval on a replica, which may become the leader, and after a failure.
const REPLICA_INTERVAL: Duration = Duration::from_secs(2);
/// The interval on a worker whose report is published. A change of the ConfigMap wakes it at once.
const WORKER_INTERVAL: Duration = Duration::from_mins(1);
/// How long a write may delay the next change. Without a quorum it could wait much longer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between attempts to turn encryption on, and the timeout of one. Each attempt queries all nodes.
const ENCRYPTION_RETRY: Duration = Duration::from_secs(5);
const ENCRYPTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of notices in a report, and of characters in each of their values.
const MAX_NOTICES: usize = 48;
const MAX_CHARACTERS: usize = 500;
/// The setting that is blamed if an OIDC issuer cannot be used on this node.
const CA_FILES: &str = "authn.oidc.ca_files";

/// The dependencies of the task.
#[derive(Clone)]
pub struct SettingsSync {
    /// The node's own settings, without the cluster's.
    pub base: Arc<NodeSettings>,
    /// The cluster settings that the node was started with.
    pub started: SavedSettings,
    /// The pod range of the cluster as this node uses it.
    pub pod_range: String,
    /// The local store.
    pub store: Store,
    /// Node objects; also passes the settings to controllers and admission.
    pub cache: Arc<ObjectCache>,
    /// Writes as the cluster.
    pub cluster_config: ClusterConfig,
    /// Writes as this node.
    pub agent: Arc<dyn Executor>,
    /// The API server, which authenticates OIDC users.
    pub service: Arc<Service>,
    /// The time for OIDC tokens.
    pub clock: Arc<dyn Clock>,
}

/// What the task remembers between turns.
#[derive(Default)]
struct Progress {
    saved: SavedSettings,
    /// The content and the Node UID that `report` was made from.
    processed: Option<(StoredSettings, String)>,
    report: NodeSettingsReport,
    is_unsaved: bool,
    early_turns: u8,
    /// The time and the cause of the last failure to turn encryption on.
    encryption_failure: Option<(Instant, String)>,
}

/// The ConfigMap in the local store; `None` if it is missing or cannot be decoded. The flag is true if a value was
/// dropped because of the feature level, which only replicas know.
fn read(store: &Store) -> Option<(Value, Revision, bool)> {
    let record = store.get(&settings::key())?;
    let mut config_map: Value = serde_json::from_slice(&record.value).ok()?;
    let is_corrected = !store.is_worker() && drop_early_encryption(&mut config_map, store.level());
    Some((config_map, record.modified, is_corrected))
}

/// The stored values that override the settings of the node `name`; `None` without the ConfigMap.
pub fn stored_overrides(store: &Store, name: &str) -> Option<SettingValues> {
    let node = store.get(&ObjectKey::new(id::NODES, "", name)).map(|record| record.object());
    Some(StoredSettings::read(&read(store)?.0).overrides(node.as_ref().map_or("", |node| node.uid())))
}

/// Whether the stored settings turn encryption on; `None` without the ConfigMap.
pub fn stored_encryption(store: &Store) -> Option<bool> {
    Some(settings::is_encrypted(&StoredSettings::read(&read(store)?.0).values))
}

/// The settings that differ between two sets of accepted values and take effect only at a start.
pub fn pending_restart(base: &NodeSettings, started: &SettingValues, now: &SettingValues) -> Vec<SettingNotice> {
    let schema = base.local.schema;
    let keys: BTreeSet<&String> = started.keys().chain(now.keys()).collect_tree();
    let notice = |key: &String| {
        let in_force = value_in_force(base, started, key);
        let cluster = value_in_force(base, now, key);
        let is_pending = schema.scope(key) == Some(SettingScope::Restart) && !schema.is_same(key, &in_force, &cluster);
        let problem = SettingProblem::RestartNeeded;
        is_pending.then(|| SettingNotice {
            setting: key.clone(),
            problem,
            cluster,
            in_force,
            ..SettingNotice::default()
        })
    };
    keys.into_iter().filter_map(notice).collect()
}

fn value_in_force(base: &NodeSettings, accepted: &SettingValues, key: &str) -> String {
    let value = accepted.get(key).or_else(|| base.local.values.get(key).map(|local| &local.value));
    value.cloned().unwrap_or_else(|| value_if_unset(base, key))
}

/// The default of `network.encryption` applies only once the leader has stored it.
fn value_if_unset(base: &NodeSettings, key: &str) -> String {
    if key == encryption::SETTING { encryption::OFF.to_owned() } else { base.local.schema.default_of(key) }
}

/// Trusts the OIDC issuers of `settings`. Returns the errors of those that were left out.
pub fn trust_issuers(settings: &NodeSettings, service: &Service, clock: &Arc<dyn Clock>) -> Option<String> {
    let (mut issuers, mut errors) = (Vec::new(), Vec::new());
    for issuer in &settings.oidc {
        match Issuer::new(issuer.clone()) {
            Ok(issuer) => issuers.push(issuer),
            Err(error) => errors.push(format!("tokens of {} are rejected: {error}", issuer.issuer)),
        }
    }
    service.oidc.trust(issuers, clock.clone());
    (!errors.is_empty()).then(|| errors.join("; "))
}

impl SettingsSync {
    /// The task as a child of the node's supervisor.
    pub fn child(self) -> Child {
        Task::child("settings-sync", move || self.clone().run())
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let scope = Scope::resource(id::CONFIG_MAPS, Some(NAMESPACE));
        let mut watcher = Watcher::new(Arc::new(self.store.clone()), scope).without_list();
        watcher.changed().await;
        let saved = SavedSettings { fixed: self.started.fixed.clone(), ..SavedSettings::load(&self.base.data) };
        let mut progress = Progress { saved, ..Progress::default() };
        loop {
            let wait = self.turn(&mut progress).await;
            tokio::select! {
                () = watcher.changed() => {}
                () = tick::sleep(wait) => {}
            }
        }
    }

    /// Returns the time until the next turn.
    async fn turn(&self, progress: &mut Progress) -> Duration {
        // The cache stays unfilled while the store is outdated.
        let key = ObjectKey::new(id::NODES, "", &self.base.name);
        let Some(node) = self.cache.snapshot().get(&key).filter(|_| self.cache.is_filled()).cloned() else {
            return if progress.processed.is_none() { STARTING_INTERVAL } else { REPLICA_INTERVAL };
        };
        let maintained = tokio::time::timeout(WRITE_TIMEOUT, self.maintain()).await;
        if let Ok(Err(error)) = &maintained {
            tracing::debug!(error = error.message, "failed to update the ConfigMap of the cluster settings");
        }
        if self.store.leads() && read(&self.store).is_none() && progress.early_turns < MAX_EARLY_TURNS {
            // A new cluster has no namespaces yet, and nodes that join need the founder's values at once.
            progress.early_turns += 1;
            return STARTING_INTERVAL;
        }
        // The published report may be that of an earlier process, with another file.
        if NodeSettingsReport::of(&node).is_some_and(|report| report.local == self.local_values()) {
            self.store_encryption(progress).await;
        }
        match read(&self.store) {
            Some((config_map, ..)) => self.process(progress, StoredSettings::read(&config_map), node.uid()),
            // The leader runs an older release, or has not created the ConfigMap yet.
            None if progress.processed.is_none() => progress.report = self.plain_report(&self.base.live().current()),
            None => {}
        }
        progress.report.encryption_obstacle = progress.encryption_failure.as_ref().map(|(_, cause)| cause.clone());
        if progress.is_unsaved {
            progress.is_unsaved = progress.saved.save(&self.base.data).is_err();
        }
        if NodeSettingsReport::of(&node).as_ref() != Some(&progress.report) {
            let command =
                shoal_plan::write::annotations_at(key, None, json!({ REPORT: json!(progress.report).to_string() }));
            let identity = format!("system:node:{}", self.base.name);
            if let Ok(Err(error)) = tokio::time::timeout(WRITE_TIMEOUT, self.agent.execute(&identity, 0, command)).await
            {
                tracing::debug!(error = error.message, "failed to publish this node's settings");
            }
            return REPLICA_INTERVAL;
        }
        if self.store.is_worker() { WORKER_INTERVAL } else { REPLICA_INTERVAL }
    }

    /// Applies the stored values and prepares the report, unless nothing has changed.
    fn process(&self, progress: &mut Progress, stored: StoredSettings, uid: &str) {
        if progress.processed.as_ref().is_some_and(|(known, of)| *known == stored && of == uid) {
            return;
        }
        let layered = progress.saved.layer(&self.base, &stored.overrides(uid));
        let live = self.base.live();
        let oidc_error = (progress.processed.is_none() || live.current().oidc != layered.settings.oidc)
            .then(|| trust_issuers(&layered.settings, &self.service, &self.clock));
        live.publish(&layered.settings);
        self.cache.set_live_values(layered.settings.live_values());
        PodSecuritySettings::publish(&self.cache, &layered.settings.pod_security);
        let invalid = |setting: &str, reason: &str| SettingNotice {
            setting: setting.to_owned(),
            problem: SettingProblem::Invalid,
            cluster: stored.values.get(setting).cloned().unwrap_or_default(),
            in_force: value_in_force(&self.base, &layered.accepted, setting),
            detail: reason.to_owned(),
            ..SettingNotice::default()
        };
        let mut notices = self.differences(&stored, uid, &layered.accepted);
        notices.extend(pending_restart(&self.base, &self.started.accepted, &layered.accepted));
        notices.extend(layered.ignored.iter().map(|(key, reason)| invalid(key, reason)));
        let is_oidc = |notice: &&SettingNotice| notice.setting == CA_FILES && notice.detail.starts_with("tokens of");
        notices.extend(match oidc_error {
            Some(error) => error.map(|error| invalid(CA_FILES, &error)),
            None => progress.report.notices.iter().find(is_oidc).cloned(),
        });
        notices.truncate(MAX_NOTICES);
        notices.iter_mut().for_each(shorten);
        self.log_changes(progress, &layered.accepted, &notices);
        let saved =
            SavedSettings { fixed: self.started.fixed.clone(), accepted: layered.accepted, notices: notices.clone() };
        if saved != progress.saved
            && let Err(error) = saved.save(&self.base.data)
        {
            tracing::warn!(%error, "failed to save the cluster settings in the data directory; retrying");
            progress.is_unsaved = true;
        }
        progress.saved = saved;
        progress.report = NodeSettingsReport { seen: stored.digest(), notices, ..self.plain_report(&layered.settings) };
        progress.processed = Some((stored, uid.to_owned()));
    }

    fn log_changes(&self, progress: &Progress, accepted: &SettingValues, notices: &[SettingNotice]) {
        let before = &progress.saved.accepted;
        for key in before.keys().chain(accepted.keys()).collect_tree::<BTreeSet<_>>() {
            if before.get(key) != accepted.get(key) {
                tracing::info!(
                    setting = key,
                    value = value_in_force(&self.base, accepted, key),
                    "cluster setting changed"
                );
            }
        }
        for notice in notices.iter().filter(|notice| !progress.report.notices.contains(notice)) {
            tracing::warn!("{}", SettingNotice { node: self.base.name.clone(), ..notice.clone() });
        }
    }

    /// The node's own values that differ from the cluster's.
    fn differences(&self, stored: &StoredSettings, uid: &str, accepted: &SettingValues) -> Vec<SettingNotice> {
        let (schema, fixed) = (self.base.local.schema, &self.started.fixed);
        let supplied = stored.origins.keys().filter(|key| stored.is_from(key, uid));
        let keys: BTreeSet<&String> = self.base.local.values.keys().chain(supplied).collect_tree();
        let notice = |key: &String| {
            let scope = schema.scope(key).filter(|scope| *scope != SettingScope::Node)?;
            let local = value_in_force(&self.base, &SettingValues::new(), key);
            let cluster = fixed.get(key).or(stored.values.get(key)).cloned();
            let is_default = cluster.is_none() && key != encryption::SETTING;
            let cluster = cluster.unwrap_or_else(|| value_if_unset(&self.base, key));
            let in_force = match scope {
                SettingScope::Restart => value_in_force(&self.base, &self.started.accepted, key),
                SettingScope::Fixed => self.fixed_in_force(key, &cluster),
                SettingScope::Live | SettingScope::Node => value_in_force(&self.base, accepted, key),
            };
            let detail = self.base.local.values.get(key).map_or("default", |local| &local.origin).to_owned();
            let differs = !schema.is_same(key, &local, &cluster);
            differs.then(|| SettingNotice {
                cluster_uses_default: is_default && scope != SettingScope::Fixed,
                setting: key.clone(),
                local,
                cluster,
                in_force,
                detail,
                ..SettingNotice::default()
            })
        };
        keys.into_iter().filter_map(notice).collect()
    }

    /// A node may widen its view of the pod range; see `NetworkSettings::cluster_range`.
    fn fixed_in_force(&self, key: &str, founded: &str) -> String {
        if key == shoal_plan::net::ranges::POD_SETTING { self.pod_range.clone() } else { founded.to_owned() }
    }

    fn plain_report(&self, settings: &NodeSettings) -> NodeSettingsReport {
        let serves = |address| {
            let mut own = [settings.address].into_iter().chain(settings.other_address);
            !settings.listen.ip().is_loopback() && own.any(|own| IpFamily::of(own).has(address))
        };
        let is_able = settings.runtime != RuntimeKind::Hollow && !self.store.is_worker();
        let can_hold_api_address = is_able && settings.api.address.is_some_and(serves);
        NodeSettingsReport { local: self.local_values(), can_hold_api_address, ..NodeSettingsReport::default() }
    }

    fn local_values(&self) -> SettingValues {
        let local = &self.base.local;
        let is_shared = |key: &str| {
            !FIXED.contains(&key) && local.schema.scope(key).is_some_and(|scope| scope != SettingScope::Node)
        };
        local
            .values
            .iter()
            .filter(|(key, _)| is_shared(key))
            .map(|(key, local)| (key.clone(), local.value.clone()))
            .collect_tree()
    }

    /// The local values of all voters by Node UID; `None` if one has not reported. Workers and standbys have no say:
    /// only voters are trusted with the cluster.
    fn voters(&self) -> Option<BTreeMap<String, SettingValues>> {
        let snapshot = self.cache.snapshot();
        let voters = self.store.members().into_iter().filter(|replica| replica.standing != ReplicaRole::Learner);
        let values = |name: &str| {
            let node = snapshot.get(&ObjectKey::new(id::NODES, "", name))?;
            let mut local =
                if name == self.base.name { self.local_values() } else { NodeSettingsReport::of(node)?.local };
            // Older nodes do not know the setting.
            if self.store.level() < shoal_store::level::CLOSED_DEFAULTS {
                local.remove(shoal_plan::net::boundary::ROUTED_FROM);
            }
            Some((node.uid().to_owned(), local))
        };
        voters.map(|replica| values(&replica.node)).collect()
    }

    /// On the leader: creates the ConfigMap, and updates it from the fixed settings and the files of the voters.
    async fn maintain(&self) -> Result<(), Status> {
        if !self.store.leads() || restore::in_progress(&self.cache.snapshot()) {
            return Ok(());
        }
        let known = read(&self.store);
        let stored = known.as_ref().map_or_default(|(config_map, ..)| StoredSettings::read(config_map));
        let mut next = stored.reconciled(&self.started.fixed, &self.voters().unwrap_or_default());
        // The cluster was founded with encryption, or its ConfigMap was deleted.
        if known.is_none() && self.base.live().current().network.wireguard.is_enabled {
            next.values.insert(encryption::SETTING.to_owned(), encryption::WIREGUARD.to_owned());
        }
        if next == stored && !matches!(known, Some((_, _, true))) {
            return Ok(());
        }
        let command = if let Some((mut body, revision, _)) = known {
            next.write(&mut body);
            Command::Update { key: settings::key(), subresource: None, revision, body }
        } else {
            let mut body = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": NAME, "namespace": NAMESPACE } });
            next.write(&mut body);
            Command::Create { resource: id::CONFIG_MAPS, namespace: NAMESPACE.into(), body }
        };
        self.cluster_config.execute(command).await
    }

    /// The settings with the `network.encryption` that the leader must store; `None` if they need no change.
    fn with_encryption(&self, stored: &StoredSettings) -> Option<StoredSettings> {
        if self.store.level() >= level::CLOSED_DEFAULTS {
            return encryption_default::with_default(stored, &self.cache.snapshot());
        }
        let is_requested = stored.is_encryption_requested(&self.voters()?);
        let mut next = is_requested.then(|| stored.clone())?;
        next.values.insert(encryption::SETTING.to_owned(), encryption::WIREGUARD.to_owned());
        Some(next)
    }

    /// On the leader: stores `network.encryption` if no administrator has. It is a separate write, because admission
    /// rejects it while a node cannot encrypt.
    async fn store_encryption(&self, progress: &mut Progress) {
        let failure = progress.encryption_failure.take();
        let Some((mut body, revision, _)) = self.store.leads().then(|| read(&self.store)).flatten() else { return };
        let Some(next) = self.with_encryption(&StoredSettings::read(&body)) else { return };
        if failure.as_ref().is_some_and(|(tried, _)| tried.elapsed() < ENCRYPTION_RETRY) {
            progress.encryption_failure = failure;
            return;
        }
        next.write(&mut body);
        let command = Command::Update { key: settings::key(), subresource: None, revision, body };
        let error = match tokio::time::timeout(ENCRYPTION_TIMEOUT, self.cluster_config.execute(command)).await {
            Ok(Ok(())) => return,
            Ok(Err(status)) if status.code == 409 => return,
            Ok(Err(status)) => status.message,
            Err(elapsed) => elapsed.to_string(),
        };
        // A refusal names one node in each line after its first.
        let cause = error.split_once("\n  ").map_or(error.as_str(), |(_, nodes)| nodes).replace("\n  ", "; ");
        if failure.is_none_or(|(_, known)| known != cause) {
            tracing::warn!(error = cause, "failed to turn on network.encryption; pod traffic is not encrypted");
        }
        progress.encryption_failure = Some((Instant::now(), cause));
    }
}

/// Keeps the annotation small whatever the ConfigMap contains.
fn shorten(notice: &mut SettingNotice) {
    for text in [&mut notice.local, &mut notice.cluster, &mut notice.in_force, &mut notice.detail] {
        if text.chars().count() > MAX_CHARACTERS {
            *text = text.chars().take(MAX_CHARACTERS).chain("...".chars()).collect();
        }
    }
}
