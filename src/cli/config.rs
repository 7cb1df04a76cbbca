//! `shoal config`: shows, changes and validates settings.
//!
//! `show` lists the values and their sources, and `change` edits the cluster settings. `orders` lists the certificates
//! that a change would order, and `files` checks the files that the settings name.
//! `encryption` waits for a change of `network.encryption` to take effect.

mod change;
mod encryption;
mod files;
mod orders;
mod show;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::Value;

use super::arguments::ClientFlags;
use super::arguments::config::{ConfigCommand, ConfigFlags};
use super::client::{self, Session};
use super::control::{self, LocalRequest};
use super::failure::Failure;
use super::settings::{self, Settings, Sources};
use super::started;
pub use change::{Assignment, change, check_assignment, require_encryption};
use shoal_actors::node::boot::{self, ADMIN_KUBECONFIG};
use shoal_api::handlers::cluster_admin::ADMIN_TTL;
use shoal_plan::cluster::settings::{NAME, NAMESPACE};

/// The lifetime of the credentials that a voter issues for one command.
const CREDENTIALS_LIFETIME: Duration = Duration::from_mins(5);

/// Runs the command.
pub fn run(flags: &ConfigFlags) -> Result<ExitCode, Failure> {
    match &flags.command {
        ConfigCommand::Validate { file } => validate(flags, file.as_deref())?,
        ConfigCommand::Show { output } => client::run(show::show(flags, output.is_json()))?,
        ConfigCommand::Get { key, output } => client::run(show::get(flags, key.as_deref(), output.is_json()))?,
        ConfigCommand::Set { words, dry_run } => {
            client::run(change::change(&flags.client, &change::assignments(words)?, *dry_run))?;
        }
        ConfigCommand::Unset { keys } => {
            let removals: Vec<_> = keys.iter().map(|key| (key.clone(), None)).collect();
            client::run(change::change(&flags.client, &removals, false))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn data(flags: &ClientFlags) -> Option<String> {
    flags.data.as_deref().map(|data| data.display().to_string())
}

fn validate(flags: &ConfigFlags, file: Option<&Path>) -> Result<(), Failure> {
    let data = data(&flags.client);
    let sources = match file.or(flags.config.as_deref()) {
        Some(file) => Sources {
            file: Some(file.to_owned()),
            environment: super::up::environment(),
            flags: data.map(|data| ("data".to_owned(), data)).into_iter().collect(),
        },
        None => started::sources(None, data.as_deref())?,
    };
    for warning in files::check(&Settings::load(&sources)?.node).map_err(Failure::new)? {
        eprintln!("warning: {warning}");
    }
    let files: Vec<String> =
        settings::files(sources.file.as_deref())?.iter().map(|file| file.display().to_string()).collect();
    if files.is_empty() {
        println!("the settings are valid (there is no configuration file)");
    } else {
        println!("the settings are valid: {}", files.join(", "));
    }
    Ok(())
}

/// Connects with the kubeconfig. A local voter that has none issues short-lived credentials.
async fn connect(flags: &ClientFlags) -> Result<Session, Failure> {
    let local = client::own_node_first(flags)?.filter(|node| !node.data.join(ADMIN_KUBECONFIG).exists());
    if let Some(node) = local {
        let ttl_seconds = CREDENTIALS_LIFETIME.max(*ADMIN_TTL.start()).as_secs();
        if let Ok(text) = control::ask::<String>(&node.run, &LocalRequest::Kubeconfig { ttl_seconds }).await {
            return Session::from_text(&text, &boot::url(&node)).await;
        }
    }
    Session::open(flags).await
}

fn config_map_path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{NAME}")
}

/// Reads the ConfigMap. The leader of a new cluster creates it within moments.
async fn read_config_map(session: &Session) -> Result<Value, Failure> {
    for _ in 0..15 {
        if let Some(config_map) = session.find(&config_map_path()).await? {
            return Ok(config_map);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(Failure::new(
        "this cluster does not store its settings yet, because its leader runs an older release: \
         upgrade the voters, or edit the configuration file of each node",
    ))
}
