//! `shoal image`: the images of the running node. `all_nodes` imports on every node.
//! Pushed images are in `shoal_client::image`.

mod all_nodes;
mod input;

use std::path::Path;
use std::process::ExitCode;

use serde_json::json;

use super::arguments::{ClientFlags, ImageCommand, ImageFlags, JsonOutputFlag};
use super::client;
use super::control::{self, Listed, LocalRequest};
use super::failure::Failure;
use super::started;
use input::ArchiveInput;
use shoal_actors::agent::images::PruneReport;
use shoal_client::image::progress::{self, ProgressLine, size};
use shoal_client::image::{manage, run_push};
use shoal_runtime::images::progress::TransferProgress;

/// Runs the command.
pub fn run(flags: &ImageFlags) -> Result<ExitCode, Failure> {
    if let ImageCommand::Import { archive, all_nodes: true, kubeconfig, context, server } = &flags.command {
        let api = ClientFlags {
            kubeconfig: kubeconfig.clone(),
            context: context.clone(),
            data: flags.node.data.as_ref().map(Into::into),
            server: server.clone(),
            namespace: None,
        };
        return client::run(all_nodes::import(&api, &ArchiveInput::open(archive)?));
    }
    client::run(dispatch(flags))
}

async fn dispatch(flags: &ImageFlags) -> Result<ExitCode, Failure> {
    let data = flags.node.data.as_deref();
    let run = || started::settings(flags.node.config.as_deref(), data).map(|settings| settings.run);
    match &flags.command {
        ImageCommand::Push(push) => return run_push(push, data).await,
        ImageCommand::Share(share) => return manage::share(share, data).await,
        ImageCommand::List(list) if list.pushed => return manage::list(list, data).await,
        ImageCommand::Rm(remove) if remove.pushed => return manage::remove(remove, data).await,
        ImageCommand::List(list) => {
            let images: Vec<Listed> = control::ask(&run()?, &LocalRequest::Images).await?;
            if list.output.is_json() {
                let item =
                    |image: &Listed| json!({ "id": image.id, "names": image.names, "sizeBytes": image.size_bytes });
                std::println!("{:#}", json!({ "items": images.iter().map(item).collect::<Vec<_>>() }));
            } else {
                print(&images);
            }
        }
        ImageCommand::Import { archive, .. } => {
            let node = started::settings(flags.node.config.as_deref(), data)?;
            let mut archive = ArchiveInput::open(archive)?;
            let _exposed = archive.expose_to_sandbox(&node.data)?;
            import(&node.run, &archive).await?;
        }
        ImageCommand::Pull { names } => return Ok(pull(&run()?, names).await),
        ImageCommand::Prune { all, dry_run, output } => return prune(&run()?, *all, *dry_run, output).await,
        ImageCommand::Rm(remove) => {
            control::ask::<Vec<Listed>>(&run()?, &LocalRequest::Remove(remove.name.clone())).await?;
            println!("{} removed", remove.name);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn import(run: &Path, archive: &ArchiveInput) -> Result<(), Failure> {
    let request = LocalRequest::Import(archive.path.clone());
    let poll = LocalRequest::ImportProgress(archive.path.clone());
    let label = format!("{}: reading", archive.name);
    let architectures = [shoal_runtime::images::configuration::architecture()];
    let (images, warnings) =
        tokio::join!(transfer(run, &request, &poll, &label), archive.platform_warnings(&architectures));
    for image in images? {
        let names = if image.names.is_empty() { vec![image.id] } else { image.names };
        names.iter().for_each(|name| println!("{name} imported"));
        names.iter().filter_map(|name| input::pull_policy_note(name)).for_each(|note| eprintln!("note: {note}"));
    }
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

/// A failed pull does not stop the following ones.
async fn pull(run: &Path, names: &[String]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for name in names {
        let (request, poll) = (LocalRequest::Pull(name.clone()), LocalRequest::PullProgress(name.clone()));
        match transfer(run, &request, &poll, &format!("{name}: downloading")).await {
            Ok(images) => images.iter().for_each(|image| println!("{name} pulled ({})", size(image.size_bytes))),
            Err(failure) => {
                eprintln!("error: {}", failure.message());
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

async fn prune(run: &Path, all: bool, dry_run: bool, output: &JsonOutputFlag) -> Result<ExitCode, Failure> {
    let request = LocalRequest::Prune { all, dry_run };
    let report: PruneReport = control::ask_if_supported(run, &request).await?.ok_or_else(outdated_node)?;
    if output.is_json() {
        let result = json!({
            "dryRun": dry_run,
            "removed": report.removed,
            "removedBytes": report.removed_bytes,
            "keptImported": report.kept_imported,
            "failures": report.failures,
        });
        std::println!("{result:#}");
    } else {
        print_pruned(&report, dry_run);
    }
    report.failures.iter().for_each(|failure| eprintln!("error: failed to remove {failure}"));
    Ok(if report.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_pruned(report: &PruneReport, dry_run: bool) {
    let verb = if dry_run { "would be removed" } else { "removed" };
    report.removed.iter().for_each(|name| println!("{name} {verb}"));
    println!("total: {} {verb}", size(report.removed_bytes));
    if report.kept_imported > 0 {
        println!("unused imported images kept: {} (--all removes them)", report.kept_imported);
    }
}

/// Sends `request`, and prints the responses to `poll` until it has finished.
async fn transfer(
    run: &Path,
    request: &LocalRequest,
    poll: &LocalRequest,
    label: &str,
) -> Result<Vec<Listed>, Failure> {
    let line = ProgressLine::default();
    let describe = async || {
        let read: TransferProgress = control::ask(run, poll).await.ok()?;
        Some(format!("{label} {}", progress::describe(read.done_bytes, read.total_bytes)))
    };
    line.show_during(control::ask_if_supported(run, request), describe).await?.ok_or_else(outdated_node)
}

fn outdated_node() -> Failure {
    Failure::new("the running node is an older release that does not support this command; restart it with this binary")
}

fn print(images: &[Listed]) {
    let width = images.iter().flat_map(|image| &image.names).map(String::len).max().unwrap_or(0).max(4);
    println!("{:<width$}   {:<12}   SIZE", "NAME", "ID");
    for image in images {
        let id: String = image.id.trim_start_matches("sha256:").chars().take(12).collect();
        for name in &image.names {
            println!("{name:<width$}   {id:<12}   {}", size(image.size_bytes));
        }
    }
}
