//! `shoal compose`: runs a Compose project in one namespace.
//!
//! `shoal_compose` loads the files and translates them into objects. The labels of those objects are the only record of
//! a project in the cluster.

mod builder;
mod crashes;
mod deployed;
mod flags;
mod follow;
mod local;
mod status;
mod up;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use serde_json::{Value, json};

use self::deployed::{CLAIM, DeployedProject};
pub use self::flags::ComposeFlags;
use self::flags::{ComposeCommand, ComposeConfigFlags, ComposeDownFlags, ComposeExecFlags};
use crate::arguments::objects::ExecFlags;
use crate::client;
use crate::failure::Failure;
use crate::{exec, logs};
use shoal_compose::translate::{BIND_ANNOTATION, object_name, translate};
use shoal_document::pointer::{at, list, text};

/// Runs a subcommand of `shoal compose`.
pub fn run(flags: &ComposeFlags) -> Result<ExitCode, Failure> {
    match &flags.command {
        ComposeCommand::Up(options) => client::run(up::run(flags, options))?,
        ComposeCommand::Down(options) => client::run(down(flags, options))?,
        ComposeCommand::Ps(options) => client::run(status::print_pods(flags, options))?,
        ComposeCommand::Logs(options) => return client::run(follow::print_logs(flags, options)),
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
        let is_deleted =
            text(object, "/kind") != CLAIM || (options.volumes && is_project_volume(object, declared.as_deref()));
        if !is_deleted {
            println!("persistentvolumeclaim/{} kept", text(object, "/metadata/name"));
        }
        is_deleted
    });
    // Pods need their Services and NetworkPolicies until they have stopped.
    let (workloads, mut others): (Vec<_>, Vec<_>) = objects.iter().partition(|object| deployed::is_workload(object));
    deployed.delete(&workloads, options.wait_timeout).await?;
    if options.volumes {
        // The server would accept the deletion of a claim in use, and destroy the data when its last pod stops.
        let users = deployed.list_claim_users().await?;
        others.retain(|object| {
            let user = users.get(text(object, "/metadata/name")).filter(|_| text(object, "/kind") == CLAIM);
            if let Some(user) = user {
                println!("{} kept: {user} uses it", deployed::reference(object));
            }
            user.is_none()
        });
    }
    deployed.delete(&others, options.wait_timeout).await
}

/// Whether `down -v` applies to a claim. Docker Compose never deletes the data of a bind mount.
fn is_project_volume(claim: &Value, declared: Option<&[Value]>) -> bool {
    at(claim, "/metadata/annotations").get(BIND_ANNOTATION).is_none()
        && declared.is_none_or(|declared| deployed::is_among(claim, declared))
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
        command: wrap_command(options.workdir.as_deref(), &options.env, &options.command),
    })
}

/// The exec API takes neither a directory nor variables, so the container's `sh` and `env` set them.
fn wrap_command(directory: Option<&str>, variables: &[String], command: &[String]) -> Vec<String> {
    let mut words = Vec::new();
    if let Some(directory) = directory {
        words.extend(["sh", "-c", "cd -- \"$1\" && shift && exec \"$@\"", "sh", directory].map(str::to_owned));
    }
    if !variables.is_empty() {
        words.extend(["env", "--"].map(str::to_owned));
    }
    for variable in variables {
        if variable.contains('=') {
            words.push(variable.clone());
        } else if let Ok(value) = std::env::var(variable) {
            words.push(format!("{variable}={value}"));
        }
    }
    words.extend_from_slice(command);
    words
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

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn compose_down_keeps_the_data_of_bind_mounts() {
        let volume = json!({ "kind": CLAIM, "metadata": { "name": "a" } });
        let bind = json!({ "kind": CLAIM, "metadata": { "name": "b", "annotations": { BIND_ANNOTATION: "true" } } });
        let both = [volume.clone(), bind.clone()];
        for declared in [None, Some(both.as_slice())] {
            assert!(is_project_volume(&volume, declared));
            assert!(!is_project_volume(&bind, declared));
        }
        assert!(!is_project_volume(&volume, Some(std::slice::from_ref(&bind))));
    }

    #[test]
    fn compose_exec_sets_the_directory_and_variables() {
        let command = ["sh", "-c", "echo \"$PWD $A ${NOT_SET-unset}\""].map(str::to_owned);
        assert_eq!(wrap_command(None, &[], &command), command);
        let words = wrap_command(Some("/usr"), &["A=b  $c", "NOT_SET"].map(str::to_owned), &command);
        let output = std::process::Command::new(&words[0]).args(&words[1..]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "/usr b  $c unset\n");
    }
}
