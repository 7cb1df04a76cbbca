//! `shoal config show` and `get`: the values in force and their sources.

use std::os::unix::net::UnixStream;

use serde::Serialize;

use super::{connect, data, read_config_map};
use crate::arguments::config::ConfigFlags;
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use crate::settings::{self, SettingScope, Settings, TableSchema};
use crate::{client, control, started};
use shoal_actors::node::remembered::Remembered;
use shoal_actors::settings::{NodeSettings, SavedSettings, SettingsSchema as _};
use shoal_model::CollectTree as _;
use shoal_plan::cluster::encryption;
use shoal_plan::cluster::settings::{FIXED, SettingProblem, StoredSettings};

/// A line of the output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
struct ShownSetting {
    key: String,
    value: String,
    /// `default`, `file`, `environment`, `flag` or `cluster`.
    source: String,
    /// The path and line, the variable or the flag.
    #[serde(skip_serializing_if = "String::is_empty")]
    origin: String,
    /// `node` or `cluster`.
    scope: &'static str,
    /// A pending restart, or a value that is overridden or ignored.
    #[serde(skip_serializing_if = "String::is_empty")]
    note: String,
}

/// Prints all settings.
pub async fn show(flags: &ConfigFlags, is_json: bool) -> Result<(), Failure> {
    print(&read(flags).await?, is_json)
}

/// Prints one value, or all cluster settings.
pub async fn get(flags: &ConfigFlags, key: Option<&str>, is_json: bool) -> Result<(), Failure> {
    key.map(settings::scope_of).transpose()?;
    let mut all = read(flags).await?;
    let Some(key) = key else {
        all.retain(|setting| setting.scope == "cluster");
        return print(&all, is_json);
    };
    let missing = || {
        Failure::new(format!(
            "{key} is a node setting: run `sudo shoal config get {key}` on the node, without KUBECONFIG or --kubeconfig"
        ))
    };
    let setting = all.iter().find(|setting| setting.key == key).ok_or_else(missing)?;
    std::println!("{}", if is_json { serde_json::to_string_pretty(setting)? } else { setting.value.clone() });
    Ok(())
}

fn print(all: &[ShownSetting], is_json: bool) -> Result<(), Failure> {
    if is_json {
        std::println!("{:#}", serde_json::json!({ "items": all }));
        return Ok(());
    }
    let row = |setting: &ShownSetting| {
        let value = if setting.value.is_empty() { "\"\"" } else { &setting.value };
        let source = format!("{} {}", setting.source, setting.origin);
        let source = match setting.note.as_str() {
            "" => source.trim_end().to_owned(),
            note => format!("{} ({note})", source.trim_end()),
        };
        vec![setting.key.clone(), value.to_owned(), setting.scope.to_owned(), source]
    };
    print!("{}", ObjectTable::plain(&["key", "value", "scope", "source"], all.iter().map(row).collect()).render(false));
    Ok(())
}

/// The settings of the local node, or only the cluster settings if a kubeconfig selects the cluster.
async fn read(flags: &ConfigFlags) -> Result<Vec<ShownSetting>, Failure> {
    let client = &flags.client;
    let is_remote =
        || Ok::<_, Failure>(client::own_node_first(client)?.is_none() && client::find_kubeconfig(client).is_ok());
    let is_named = client.kubeconfig.is_some() || client.server.is_some() || client.context.is_some();
    let local = || started::own_settings(flags.config.as_deref(), data(client).as_deref());
    if is_named || (flags.config.is_none() && is_remote()?) {
        match async { read_config_map(&connect(client).await?).await }.await {
            Ok(config_map) => return Ok(of_cluster(&StoredSettings::read(&config_map))),
            Err(failure) if is_named => return Err(failure),
            Err(failure) => eprintln!("warning: showing the settings of this host only: {}", failure.message()),
        }
    }
    let mut node = local()?;
    if UnixStream::connect(control::path(&node.run)).is_err() {
        node = Settings::load(&started::sources(flags.config.as_deref(), data(client).as_deref())?)?.node;
    }
    let mut saved = SavedSettings::load(&node.data);
    // A node of an older release has no copy of the cluster settings.
    if let Some(member) = Remembered::load(&node.data).ok().flatten().filter(|_| saved.fixed.is_empty()) {
        let founded = [member.cluster.cluster_domain, member.cluster.cluster_cidr, member.cluster.service_cidr];
        saved.fixed = FIXED.into_iter().map(String::from).zip(founded).collect_tree();
    }
    Ok(of_node(&node, &saved))
}

fn defaults() -> impl Iterator<Item = ShownSetting> {
    settings::keys().into_iter().map(|key| ShownSetting {
        key: key.to_owned(),
        value: TableSchema.default_of(key),
        source: "default".to_owned(),
        scope: if TableSchema.scope(key) == Some(SettingScope::Node) { "node" } else { "cluster" },
        ..ShownSetting::default()
    })
}

fn of_cluster(stored: &StoredSettings) -> Vec<ShownSetting> {
    let with_stored = |setting: ShownSetting| match stored.values.get(&setting.key) {
        Some(value) => {
            let note = match settings::check_value(&setting.key, value) {
                Err(_) => "invalid; the nodes ignore it",
                Ok(()) if stored.origins.contains_key(&setting.key) => "copied from the voters' files",
                Ok(()) => "",
            };
            ShownSetting { value: value.clone(), source: "cluster".to_owned(), note: note.to_owned(), ..setting }
        }
        None => setting,
    };
    let shared = defaults().filter(|setting| setting.scope == "cluster");
    with_implied(shared.map(with_stored).map(with_pending_encryption).collect())
}

fn of_node(node: &NodeSettings, saved: &SavedSettings) -> Vec<ShownSetting> {
    let tables = node.local.values.keys().filter(|key| TableSchema.scope(key).is_none());
    let tables = tables.map(|key| ShownSetting { key: key.clone(), scope: "node", ..ShownSetting::default() });
    let mut all: Vec<ShownSetting> = defaults().chain(tables).collect();
    for setting in &mut all {
        let local = node.local.values.get(&setting.key);
        if let Some(local) = local {
            setting.value.clone_from(&local.value);
            setting.source.clone_from(&local.source);
            setting.origin.clone_from(&local.origin);
        }
        let is_local =
            |value: &&String| local.is_some_and(|local| TableSchema.is_same(&setting.key, &local.value, value));
        let founded = saved.fixed.get(&setting.key).filter(|value| !is_local(value));
        if let Some(value) = saved.accepted.get(&setting.key).or(founded) {
            setting.value.clone_from(value);
            "cluster".clone_into(&mut setting.source);
            setting.origin.clear();
        }
        if setting.value.is_empty() {
            setting.value = derived(node, &setting.key);
        }
        let notices = saved.notices.iter().filter(|notice| notice.setting == setting.key);
        let notes = notices.map(|notice| match notice.problem {
            SettingProblem::RestartNeeded => format!("restart needed; the node still uses {:?}", notice.in_force),
            SettingProblem::Invalid => format!("the stored value is ignored: {}", notice.detail),
            SettingProblem::Differs if setting.source == "cluster" => {
                format!("overrides {:?} from {}", notice.local, notice.detail)
            }
            SettingProblem::Differs => format!("the cluster has {:?}", notice.cluster),
        });
        setting.note = notes.collect::<Vec<_>>().join("; ");
    }
    let is_member = !saved.fixed.is_empty();
    with_implied(if is_member { all.into_iter().map(with_pending_encryption).collect() } else { all })
}

/// A cluster encrypts only once its leader has stored the default.
fn with_pending_encryption(setting: ShownSetting) -> ShownSetting {
    if setting.key != encryption::SETTING || setting.source != "default" {
        return setting;
    }
    let note = "changes to wireguard once the upgrade is finalized and all nodes can encrypt".to_owned();
    ShownSetting { value: encryption::OFF.to_owned(), note, ..setting }
}

/// `control.eviction_toleration` follows an explicit `control.default_toleration`.
fn with_implied(mut all: Vec<ShownSetting>) -> Vec<ShownSetting> {
    const LEADING: &str = "control.default_toleration";
    let explicit = all.iter().find(|one| one.key == LEADING && one.source != "default").map(|one| one.value.clone());
    let implied = all.iter_mut().find(|one| one.key == "control.eviction_toleration" && one.source == "default");
    if let Some((value, implied)) = explicit.zip(implied) {
        implied.value = value;
        implied.note = format!("follows {LEADING}");
    }
    all
}

/// The value that the node derives for a setting that is left empty.
fn derived(node: &NodeSettings, key: &str) -> String {
    match key {
        "run" => node.run.display().to_string(),
        "name" => node.name.clone(),
        "address" => node.address.to_string(),
        "mesh.advertise" => node.mesh.advertise.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        "network.bridge" => node.network.bridge.clone(),
        "network.table" => node.network.nft_table.clone(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Sources;

    #[test]
    fn config_show_names_each_source_and_hides_passwords() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        let text = "zone = 'a'\nbackup.keep = 3\n[registries.'r.example']\nusername = 'u'\npassword = 'hunter2'";
        std::fs::write(&file, text).unwrap();
        let sources = Sources {
            file: Some(file.clone()),
            environment: vec![("SHOAL_LOG".into(), "debug".into())],
            flags: vec![("name".into(), "n".into())],
        };
        let saved = SavedSettings { accepted: [("backup.keep".into(), "9".into())].into(), ..SavedSettings::default() };
        let all = of_node(&Settings::load(&sources).unwrap().node, &saved);
        let line = |key: &str| {
            let one = all.iter().find(|one| one.key == key).unwrap();
            format!("{} {} {}", one.value, one.source, one.origin)
        };
        assert_eq!(line("zone"), format!("a file {}:1", file.display()));
        assert_eq!(line("log.filter"), "debug environment SHOAL_LOG");
        assert_eq!(line("name"), "n flag --name");
        assert_eq!(line("backup.keep"), "9 cluster ");
        assert_eq!(line("backup.every"), "24h default ");
        assert!(line("registries.\"r.example\".password").starts_with("<hidden> file"));
        assert!(!format!("{all:?}").contains("hunter2"));
    }
}
