//! `shoal config set` and `unset`: validates a change, stores it, and reports which nodes have applied it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{config_map_path, connect, encryption, orders, read_config_map};
use crate::arguments::ClientFlags;
use crate::client::resources::{items, text};
use crate::client::{self, JSON, Session};
use crate::failure::Failure;
use crate::settings::{self, SettingScope, TableSchema};
use shoal_actors::settings::SettingsSchema as _;
use shoal_plan::cluster::encryption::{SETTING as ENCRYPTION, WIREGUARD};
use shoal_plan::cluster::settings::{
    FIXED, NodeSettingsReport, REPORT, SettingNotice, SettingProblem, SettingValues, StoredSettings, is_encrypted,
};

/// How long the command waits for the nodes to confirm a change.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of writes that may lose a race with another writer.
const MAX_ATTEMPTS: usize = 8;
/// Maximum number of node names in a message.
const MAX_NAMES: usize = 10;
/// Maximum length of a value.
const MAX_VALUE_BYTES: usize = 16 * 1024;

const IN_EFFECT: &str = "in effect on all nodes now";

/// A key and its new value; `None` removes the stored value.
pub type Assignment = (String, Option<String>);

/// What a node has reported.
struct NodeState {
    name: String,
    is_ready: bool,
    addresses: Vec<IpAddr>,
    report: Option<NodeSettingsReport>,
}

/// Parses `KEY VALUE` or `KEY=VALUE...`.
pub fn assignments(words: &[String]) -> Result<Vec<Assignment>, Failure> {
    if let [key, value] = words
        && !key.contains('=')
    {
        return Ok(vec![(key.clone(), Some(value.clone()))]);
    }
    let usage = |word: &str| Failure::usage(format!("expected KEY VALUE or KEY=VALUE, not {word:?}"));
    let pair = |word: &String| {
        let (key, value) = word.split_once('=').ok_or_else(|| usage(word))?;
        Ok((key.to_owned(), Some(value.to_owned())))
    };
    words.iter().map(pair).collect()
}

/// Applies all assignments in one write. A dry run only checks them.
pub async fn change(flags: &ClientFlags, assignments: &[Assignment], is_dry_run: bool) -> Result<(), Failure> {
    for (key, value) in assignments {
        // A misspelled key that was added with kubectl can be removed.
        if value.is_some() || TableSchema.scope(key).is_some() {
            check_assignment(key, value.as_deref())?;
        }
    }
    let session = connect(flags).await?;
    if assignments.iter().any(|(key, value)| key == ENCRYPTION && value.as_deref() == Some(WIREGUARD)) {
        encryption::check_feature_level(&session).await?;
    }
    let stored = store(&session, assignments, is_dry_run).await?;
    if is_dry_run {
        println!("the change is valid; nothing was changed (dry run)");
        return Ok(());
    }
    let (stored, nodes) = wait_for_nodes(&session, stored).await;
    for (key, value) in assignments {
        match (value, stored.values.get(key)) {
            (Some(value), _) => println!("{key} set to {value:?}"),
            (None, Some(value)) if !stored.origins.contains_key(key) => println!("{key} unset; {value:?} applies"),
            (None, Some(value)) => println!("{key} unset; the value {value:?} from the voters' files applies"),
            (None, None) => println!("{key} unset"),
        }
    }
    let keys: Vec<&str> = assignments.iter().map(|(key, _)| key.as_str()).collect();
    let is_switch = keys.contains(&ENCRYPTION);
    for line in outcome(&keys, &stored.digest(), &nodes).iter().filter(|line| !is_switch || *line != IN_EFFECT) {
        println!("{line}");
    }
    let can_hold = |node: &NodeState| node.report.as_ref().is_some_and(|report| report.can_hold_api_address);
    if keys.contains(&"api.address") && stored.values.contains_key("api.address") && !nodes.iter().any(can_hold) {
        eprintln!(
            "warning: no node can hold api.address; that takes a voter or standby that has an address in its IP family, \
             does not listen on loopback and does not run the hollow runtime"
        );
    }
    if is_switch && stored.values.contains_key(ENCRYPTION) {
        println!("{}", encryption::wait_for_switch(&session, is_encrypted(&stored.values)).await?);
    } else if is_switch {
        println!("the default applies once the upgrade is finalized and all nodes can encrypt; see `shoal status`");
    }
    Ok(())
}

/// Waits until all live nodes require encryption. If it is off, `may_turn_on` decides between that and an error.
pub async fn require_encryption(session: &Session, may_turn_on: bool) -> Result<(), Failure> {
    if !is_encrypted(&StoredSettings::read(&read_config_map(session).await?).values) {
        if !may_turn_on {
            return Err(Failure::new(format!("it is off here; run `shoal config set {ENCRYPTION} {WIREGUARD}`")));
        }
        encryption::check_feature_level(session).await?;
        store(session, &[(ENCRYPTION.to_owned(), Some(WIREGUARD.to_owned()))], false).await?;
        eprintln!("{ENCRYPTION} set to {WIREGUARD:?}; waiting for the nodes");
    }
    encryption::wait_for_switch(session, true).await.map(drop)
}

/// Rejects a key that is not a cluster setting, and an invalid value.
pub fn check_assignment(key: &str, value: Option<&str>) -> Result<(), Failure> {
    match (settings::scope_of(key)?, value) {
        (SettingScope::Node, _) => Err(Failure::new(format!(
            "{key} is a node setting: edit /etc/shoal/config.toml on the node, and restart the node"
        ))),
        (SettingScope::Fixed, _) => Err(Failure::new(format!(
            "{key} is fixed when the cluster is created: to change it, create a new cluster with the new value \
             and move the objects with `shoal backup` and `shoal restore`"
        ))),
        (_, Some(value)) if value.len() > MAX_VALUE_BYTES => {
            Err(Failure::new(format!("the value of {key} is longer than {MAX_VALUE_BYTES} bytes")))
        }
        (_, Some(value)) if has_relative_path(key, value) => {
            Err(Failure::new(format!("{key} takes an absolute path on the nodes, not {value:?}")))
        }
        (_, Some(value)) => settings::check_value(key, value).map_err(Failure::new),
        (_, None) => Ok(()),
    }
}

/// Each node would resolve a relative path against its own working directory.
fn has_relative_path(key: &str, value: &str) -> bool {
    let is_relative = |path: &str| !path.is_empty() && !path.starts_with('/');
    match key {
        "backup.directory" => is_relative(value),
        "authn.oidc.ca_files" => value
            .split(',')
            .map(|item| item.trim_matches([' ', '[', ']', '"']))
            .any(|item| item != "-" && is_relative(item)),
        _ => false,
    }
}

async fn store(session: &Session, assignments: &[Assignment], is_dry_run: bool) -> Result<StoredSettings, Failure> {
    // A user who may not list nodes is refused by the write, with a better message.
    let nodes = nodes(session).await.unwrap_or_default();
    let addresses: Vec<IpAddr> = nodes.into_iter().flat_map(|node| node.addresses).collect();
    let affects_orders = assignments.iter().any(|(key, _)| orders::SETTINGS.contains(&key.as_str()));
    let path = config_map_path() + if is_dry_run { "?dryRun=All" } else { "" };
    for attempt in 0..MAX_ATTEMPTS {
        let mut config_map = read_config_map(session).await?;
        let next = changed(&StoredSettings::read(&config_map), assignments, &addresses)?;
        if affects_orders
            && attempt == 0
            && let Err(error) = orders::list(session, &next.values).await
        {
            eprintln!("warning: failed to list the hosts that get certificates: {}", error.message());
        }
        next.write(&mut config_map);
        let request = client::request(Method::PUT, &path, JSON, Some((JSON, &config_map)))?;
        match session.client.request::<Value>(request).await {
            Ok(_) => return Ok(next),
            Err(kube::Error::Api(status)) if status.code == 409 => sleep(POLL_INTERVAL).await,
            Err(error) => return Err(session.explain(error)),
        }
    }
    Err(Failure::new("failed to store the change because other clients keep changing the settings; try again"))
}

/// The stored settings after the assignments, if the result is valid.
fn changed(stored: &StoredSettings, assignments: &[Assignment], nodes: &[IpAddr]) -> Result<StoredSettings, Failure> {
    let mut next = stored.clone();
    for (key, value) in assignments {
        if value.is_none() && !stored.values.contains_key(key) {
            settings::scope_of(key)?;
        }
        next.origins.remove(key);
        next.values.remove(key);
        next.values.extend(value.clone().map(|value| (key.clone(), value)));
    }
    let (fixed, mut values): (SettingValues, SettingValues) =
        next.values.clone().into_iter().partition(|(key, _)| FIXED.contains(&key.as_str()));
    // An invalid value that was stored with kubectl must not block other changes.
    let is_shared = |key: &str| matches!(TableSchema.scope(key), Some(SettingScope::Live | SettingScope::Restart));
    values.retain(|key, value| is_shared(key) && settings::check_value(key, value).is_ok());
    let Err(reason) = settings::check_cluster(&fixed, &values, nodes) else { return Ok(next) };
    let mut before = values;
    for (key, _) in assignments {
        before.remove(key);
        before.extend(stored.values.get(key).map(|value| (key.clone(), value.clone())));
    }
    let is_unrelated = assignments.iter().all(|(key, _)| !reason.contains(key.as_str()));
    if is_unrelated && settings::check_cluster(&fixed, &before, nodes).as_ref() == Err(&reason) {
        return Ok(next);
    }
    Err(Failure::new(format!("{reason}; nothing was changed")))
}

async fn nodes(session: &Session) -> Result<Vec<NodeState>, Failure> {
    let list = session.get("/api/v1/nodes", JSON).await?;
    let state = |node: &Value| {
        let status = |field: &str| node.get("status").map_or_default(|status| items(status, field));
        let is_ready = |condition: &Value| text(condition, "/type") == "Ready" && text(condition, "/status") == "True";
        let report = node.pointer("/metadata/annotations").and_then(|all| all.get(REPORT)?.as_str());
        NodeState {
            name: text(node, "/metadata/name"),
            is_ready: status("conditions").iter().any(is_ready),
            addresses: status("addresses").iter().filter_map(|one| text(one, "/address").parse().ok()).collect(),
            report: report.and_then(|report| serde_json::from_str(report).ok()),
        }
    };
    Ok(items(&list, "items").iter().map(state).collect())
}

/// Waits until every Ready node has processed the stored settings. The change is stored, so errors are not fatal.
async fn wait_for_nodes(session: &Session, mut stored: StoredSettings) -> (StoredSettings, Vec<NodeState>) {
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    loop {
        sleep(POLL_INTERVAL).await;
        // The leader may have added values from the voters' files.
        if let Ok(Some(config_map)) = session.find(&config_map_path()).await {
            stored = StoredSettings::read(&config_map);
        }
        let digest = stored.digest();
        let nodes = nodes(session).await.unwrap_or_default();
        let is_behind = |node: &NodeState| node.is_ready && node.report.as_ref().is_none_or(|one| one.seen != digest);
        if !nodes.iter().any(is_behind) || Instant::now() >= deadline {
            return (stored, nodes);
        }
    }
}

/// Describes the effect of a change of `keys`.
fn outcome(keys: &[&str], digest: &str, nodes: &[NodeState]) -> Vec<String> {
    const APPLIED: &str = "applied without a restart on";
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut warnings = Vec::new();
    for node in nodes {
        let notices = node.report.iter().filter(|report| report.seen == digest).flat_map(|report| &report.notices);
        let notices: Vec<_> = notices.filter(|notice| keys.contains(&notice.setting.as_str())).collect();
        let has = |problem| notices.iter().any(|notice| notice.problem == problem);
        let group = match &node.report {
            None => "ignored by nodes that run an older release or are still starting",
            Some(report) if report.seen != digest => "not confirmed yet by",
            Some(_) if has(SettingProblem::Invalid) => "ignored by",
            Some(_) if has(SettingProblem::RestartNeeded) => "restart these nodes, one at a time, to apply it",
            Some(_) => APPLIED,
        };
        groups.entry(group).or_default().push(&node.name);
        let unusual = notices.iter().filter(|notice| notice.problem != SettingProblem::RestartNeeded);
        warnings.extend(
            unusual.map(|notice| format!("note: {}", SettingNotice { node: node.name.clone(), ..(*notice).clone() })),
        );
    }
    let mut lines: Vec<String> = match groups.get(APPLIED) {
        Some(_) if groups.len() == 1 => vec![IN_EFFECT.to_owned()],
        _ if groups.is_empty() => {
            vec!["failed to list the nodes; `shoal status` shows whether they have applied it".to_owned()]
        }
        _ => groups.iter().map(|(group, names)| format!("{group}: {}", listed(names))).collect(),
    };
    lines.extend(warnings.into_iter().take(MAX_NAMES));
    lines
}

fn listed(names: &[&str]) -> String {
    let shown = names.iter().take(MAX_NAMES).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(stored: &[(&str, &str)], words: &[&str]) -> Result<StoredSettings, String> {
        let founded = [("network.cluster_cidr", "10.42.0.0/16"), ("network.service_cidr", "10.43.0.0/16")];
        let values = founded.iter().chain(stored).map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let result = assignments(&words).and_then(|assignments| {
            assignments.iter().try_for_each(|(key, value)| check_assignment(key, value.as_deref()))?;
            changed(
                &StoredSettings { values, ..StoredSettings::default() },
                &assignments,
                &["192.0.2.1".parse().unwrap()],
            )
        });
        result.map_err(|failure| failure.message().to_owned())
    }

    #[test]
    fn config_set_refuses_with_the_cause() {
        let pool = [("network.load_balancer_pools", "192.0.2.64/27")];
        for (words, cause) in [
            (&["backup.evry", "1h"][..], "did you mean \"backup.every\""),
            (&["backup.every", "soon"], "a duration from 1m to 365d"),
            (&["backup.every"], "expected KEY VALUE"),
            (&["backup.directory", "backups"], "absolute path"),
            (&["authn.oidc.ca_files", "/a.pem,b.pem"], "absolute path"),
            (&["agent.max_pods=5"], "node setting"),
            (&["cluster_domain", "x.local"], "fixed when the cluster is created"),
            (&["network.load_balancer_pools", "10.43.1.0/24"], "10.43.0.0/16"),
            (&["network.cluster_dns", "10.96.0.10"], "10.43.0.0/16"),
            (&["network.vxlan_port", "6443"], "uses that UDP port"),
            (&["network.encryption", "on"], "one of off, wireguard"),
            (&["network.encryption=wireguard", "network.vxlan_port=51843"], "uses that UDP port"),
            (&["api.address", "192.0.2.70"], "192.0.2.64/27"),
            (&["api.address", "192.0.2.1"], "address of a node"),
            (&["api.address", "2001:db8::1"], "IP family"),
            (&["api.tls_sans", "https://a.example"], "without scheme"),
            (&["authn.oidc.issuers", "https://a.example"], "authn.oidc.client_ids"),
        ] {
            let error = set(&pool, words).unwrap_err();
            assert!(error.contains(cause), "{words:?}: {error}");
        }
    }

    #[test]
    fn config_set_is_not_blocked_by_other_invalid_values() {
        let broken = [("backup.keep", "many"), ("typo", "1"), ("authn.oidc.issuers", "https://a.example")];
        assert_eq!(set(&broken, &["backup.every", "1h30m"]).unwrap().values["backup.every"], "1h30m");
        set(&[], &["authn.oidc.issuers=https://a.example", "authn.oidc.client_ids=shoal", "authn.oidc.ca_files=-"])
            .unwrap();
        set(&[], &["backup.directory=/var/backups"]).unwrap();
    }
}
