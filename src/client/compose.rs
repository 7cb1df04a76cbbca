//! `shoal compose`: runs a Compose project in one namespace.
//!
//! `shoal_compose` loads the files and translates them into objects. The labels of those objects are the only record of
//! a project in the cluster.

mod builder;
mod deployed;
mod flags;
mod local;
mod status;
mod up;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use serde_json::{Value, json};

use self::deployed::{CLAIM, DeployedProject};
pub use self::flags::ComposeFlags;
use self::flags::{ComposeCommand, ComposeConfigFlags, ComposeDownFlags, ComposeExecFlags, ComposeLogsFlags};
use crate::arguments::objects::{ExecFlags, LogsFlags};
use crate::client;
use crate::failure::Failure;
use crate::{exec, logs};
use shoal_compose::translate::{object_name, translate};
use shoal_document::pointer::{at, list, text};

/// Runs a subcommand of `shoal compose`.
pub fn run(flags: &ComposeFlags) -> Result<ExitCode, Failure> {
    match &flags.command {
        ComposeCommand::Up(options) => client::run(up::run(flags, options))?,
        ComposeCommand::Down(options) => client::run(down(flags, options))?,
        ComposeCommand::Ps(options) => client::run(status::print_pods(flags, options))?,
        ComposeCommand::Logs(options) => return client::run(print_logs(flags, options)),
        ComposeCommand::Exec(options) => return exec::run(&client::run(resolve_exec(flags, options))?),
        ComposeCommand::Config(options) => print_config(flags, options)?,
        ComposeCommand::Convert { format } => client::run(convert(flags, format))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn down(flags: &ComposeFlags, options: &ComposeDownFlags) -> Result<(), Failure> {
    let (name, project) = local::identify(flags, &options.services)?;
    let deployed = DeployedProject::open(&flags.client, &name).await?;
    let mut objects = deployed.list_objects(&options.services).await?;
    if objects.is_empty() {
        eprintln!("No objects of project {name} found in {} namespace.", deployed.session.namespace);
    }
    // As in Docker Compose, a volume survives -v if the file no longer uses it or now declares it external.
    let mut declared = None;
    if let Some(project) = project.filter(|_| options.volumes) {
        let mut facts = local::read_facts(&project, &deployed.session.namespace);
        facts.claims.extend(deployed.claim_names().await?);
        declared = Some(local::into_objects(translate(&project, &facts))?);
    }
    objects.retain(|object| {
        let is_declared = declared.as_ref().is_none_or(|declared| deployed::is_among(object, declared));
        let is_deleted = text(object, "/kind") != CLAIM || (options.volumes && is_declared);
        if !is_deleted {
            println!("persistentvolumeclaim/{} kept", text(object, "/metadata/name"));
        }
        is_deleted
    });
    // Pods need their Services and NetworkPolicies until they have stopped.
    let (workloads, others): (Vec<_>, Vec<_>) = objects.iter().partition(|object| deployed::is_workload(object));
    deployed.delete(&workloads, options.wait_timeout).await?;
    deployed.delete(&others, options.wait_timeout).await
}

async fn print_logs(flags: &ComposeFlags, options: &ComposeLogsFlags) -> Result<ExitCode, Failure> {
    let tail = (options.tail != "all").then(|| options.tail.parse::<u64>()).transpose();
    let log_flags = LogsFlags {
        client: flags.client.clone(),
        target: None,
        deleted: false,
        uid: None,
        selector: None,
        prefix: !options.no_log_prefix,
        container: None,
        follow: options.follow,
        previous: false,
        tail: tail.map_err(|_| Failure::usage("--tail takes a number of lines, or `all`"))?,
        since: options.since,
        timestamps: options.timestamps,
    };
    let (name, _) = local::identify(flags, &options.services)?;
    let deployed = DeployedProject::open(&flags.client, &name).await?;
    logs::print_selected(&deployed.session, &log_flags, &deployed.selector(&options.services)).await
}

/// Selects a running pod of the service, and returns the equivalent flags of `shoal exec`.
async fn resolve_exec(flags: &ComposeFlags, options: &ComposeExecFlags) -> Result<ExecFlags, Failure> {
    let ComposeExecFlags { service, index, .. } = options;
    let services = std::slice::from_ref(service);
    let (name, _) = local::identify(flags, services)?;
    let deployed = DeployedProject::open(&flags.client, &name).await?;
    let pods = logs::list_pods(&deployed.session, &deployed.selector(services)).await?;
    let is_running =
        |pod: &&Value| text(pod, "/status/phase") == "Running" && at(pod, "/metadata/deletionTimestamp").is_null();
    let pod = list(&pods, "/items").iter().filter(is_running).nth(index.get() - 1).ok_or_else(|| {
        Failure::new(format!("service {service} has no running pod with index {index}; see `shoal compose ps`"))
    })?;
    Ok(ExecFlags {
        client: flags.client.clone(),
        target: text(pod, "/metadata/name").to_owned(),
        container: Some(object_name(service)),
        stdin: true,
        // A terminal would corrupt redirected output, such as a database dump.
        tty: options.tty || (!options.no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()),
        command: options.command.clone(),
    })
}

fn print_config(flags: &ComposeFlags, options: &ComposeConfigFlags) -> Result<(), Failure> {
    let project = local::load(flags, &[])?;
    if options.services || options.volumes {
        let section = if options.services { "/services" } else { "/volumes" };
        local::entries(&project.model, section).for_each(|(name, _)| println!("{name}"));
    } else if !options.quiet {
        print_document(&project.config(), &options.format)?;
    }
    Ok(())
}

async fn convert(flags: &ComposeFlags, format: &str) -> Result<(), Failure> {
    let project = local::load(flags, &[])?;
    let namespace = match client::load_config(&flags.client).await {
        Ok(config) => config.default_namespace,
        Err(failure) if flags.client.kubeconfig.is_some() || flags.client.context.is_some() => return Err(failure),
        Err(_) => flags.client.namespace.clone().unwrap_or_else(|| "default".to_owned()),
    };
    let translation = translate(&project, &local::read_facts(&project, &namespace));
    local::print_warnings(&translation.warnings);
    let objects = local::into_objects(translation)?;
    if format == "json" {
        return print_document(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }), format);
    }
    for object in &objects {
        println!("---");
        print_document(object, format)?;
    }
    Ok(())
}

fn print_document(document: &Value, format: &str) -> Result<(), Failure> {
    if format == "json" {
        std::println!("{document:#}");
    } else {
        std::print!("{}", serde_saphyr::to_string(document)?);
    }
    Ok(())
}
