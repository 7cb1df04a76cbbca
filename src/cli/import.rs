//! `shoal import`: moves the objects and volume data of another Kubernetes cluster into this one.
//!
//! The crate `shoal-import` decides, and these modules act:
//! - `driver` runs the steps in order, and handles failures and `interrupts`. `prepared` is the plan that it follows.
//! - `source` and `registries` read the old cluster, and `stop` stops and restarts its workloads.
//! - `volumes` and `transfer` copy the data.
//! - `target` reads and writes this cluster, and `webhooks` adds the webhooks last.
//! - `print` has the report.

// These two macros ignore a closed pipe or terminal, which must not end an import while the source is stopped.
macro_rules! println {
    ($($text:tt)*) => {{
        let line = shoal_client::terminal::escape(&format_args!($($text)*)) + "\n";
        let _ = std::io::Write::write_all(&mut std::io::stdout(), line.as_bytes());
    }};
}

macro_rules! eprintln {
    ($($text:tt)*) => {{
        let line = shoal_client::terminal::escape(&format_args!($($text)*)) + "\n";
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    }};
}

mod driver;
mod interrupts;
mod prepared;
mod print;
mod registries;
mod source;
mod stop;
mod target;
mod transfer;
mod volumes;
mod webhooks;

use std::collections::BTreeMap;
use std::process::ExitCode;

use crate::arguments::import::ImportFlags;
use crate::client;
use crate::failure::Failure;
use shoal_import::objects::ImportOptions;

/// Runs `shoal import`.
pub fn run(flags: &ImportFlags) -> Result<ExitCode, Failure> {
    let options = read_options(flags)?;
    if flags.reverse { client::run(reverse(flags)) } else { client::run(driver::run(flags, &options)) }
}

fn read_options(flags: &ImportFlags) -> Result<ImportOptions, Failure> {
    // Only the flag limits an import; the namespaces of the kubeconfigs do not.
    let namespace = flags.client.namespace.clone();
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if let Some(name) = namespace.as_ref().filter(|name| name.is_empty() || !name.bytes().all(is_allowed)) {
        return Err(Failure::usage(format!("--namespace {name:?} is not a namespace; omit the flag to select all")));
    }
    let mut node_map = BTreeMap::new();
    for (old, new) in &flags.map_node {
        if node_map.insert(old.clone(), new.clone()).is_some_and(|earlier| earlier != *new) {
            return Err(Failure::usage(format!("--map-node maps the node {old} twice")));
        }
    }
    Ok(ImportOptions {
        namespace,
        node_map,
        skip: flags.skip.clone(),
        keep_traefik: flags.keep_traefik,
        overwrite_volumes: flags.overwrite_volumes,
    })
}

/// Starts the source's workloads again. It works without the Shoal cluster.
async fn reverse(flags: &ImportFlags) -> Result<ExitCode, Failure> {
    let session = source::connect(&flags.from, flags.from_context.as_deref()).await?;
    let namespace = flags.client.namespace.as_deref();
    if !flags.dry_run {
        let effects = [
            "start the workloads that the import stopped there".to_owned(),
            "leave their copies in Shoal running, and copy no data back".to_owned(),
        ];
        flags.confirmation.ask(&format!("Reversing the import from {} will:", session.url()), &effects)?;
    }
    let resumed = stop::reverse(&session, namespace, flags.dry_run).await;
    if !flags.dry_run
        && let Err(failure) = volumes::remove_copy_pods(&session, namespace).await
    {
        eprintln!("warning: failed to delete the copy pods on the source: {}", failure.message());
    }
    print::reversal(flags, &resumed?)?;
    Ok(ExitCode::SUCCESS)
}
