//! `shoal uninstall`: removes the node and everything that `shoal install` or a package put on the host.
//!
//! The order makes an interrupted run repeatable: the node goes before the unit and configuration that name its data
//! directory, and the binary goes last.

mod files;
mod package;

use std::path::Path;
use std::process::ExitCode;

use crate::arguments::lifecycle::UninstallFlags;
use crate::down::{self, DownMode, inventory, purge};
use crate::failure::Failure;
use crate::install::configuration::{EMPTY_FILE, UpRequest};
use crate::install::layout::{InstallLayout, UNIT, read_if_exists};
use crate::install::{unit, unit_file};
use crate::lock::NodeLock;
use crate::settings::{SYSTEM_DATA, Settings};
use crate::started;
use package::PackageManager;
use shoal_actors::settings::NodeSettings;

/// Runs the command.
pub fn run(flags: &UninstallFlags) -> Result<ExitCode, Failure> {
    let layout = InstallLayout::new(flags.units.as_deref(), "uninstall")?;
    let unit_text = read_if_exists(&layout.unit)?;
    let is_on_host = layout.staging.is_none();
    let node = find_node(flags.data.as_deref(), &layout, unit_text.as_deref())?;
    if let Some(data) = flags.data.as_deref().filter(|_| node.is_none()) {
        check_no_node_is_missed(data, &layout, unit_text.as_deref())?;
    }
    let package = is_on_host.then(PackageManager::detect).flatten();
    let is_unit_own = unit_text.as_deref().is_none_or(unit_file::is_own);
    let files = files::installed(&layout, is_unit_own, flags.keep_data);
    let has_work = node.is_some() || package.is_some() || !files.is_empty();
    if let Some(node) = node.as_ref().filter(|_| !flags.keep_data) {
        flags.confirmation.require_for(|| inventory::volumes(node))?;
        inventory::warn_if_member(node);
        inventory::warn_of_pushed_images(node);
    }
    if has_work && flags.confirmation.is_needed() {
        let mut effects: Vec<String> = node.iter().filter_map(inventory::pods).collect();
        effects.extend(node.iter().filter(|node| !flags.keep_data && node.data.exists()).flat_map(inventory::data));
        effects.extend(files.iter().map(|path| path.display().to_string()));
        effects.extend(package.map(|_| "the package shoal".to_owned()));
        flags.confirmation.ask("Uninstalling Shoal permanently removes:", &effects)?;
    }

    node.iter().try_for_each(|node| down::refuse_sandbox(&node.data))?;
    let marker = node.as_ref().map(|node| down::marker::DownMarker::create(&node.run));
    if is_on_host {
        stop_service()?;
    }
    if let Some(node) = &node {
        down::take_down(node, DownMode::Uninstall { keep_data: flags.keep_data, is_on_host })?;
    }
    drop(marker);
    files::remove(&layout, &files)?;
    if let Some(package) = package {
        package.remove(&layout, flags.keep_data)?;
    }
    if !is_unit_own {
        println!("kept {}: `shoal install` did not write it", layout.unit.display());
    }
    files::remove_directories(&layout);
    if is_on_host {
        // Both fail harmlessly without systemd, and the second if the unit has not failed.
        let _ = unit::systemctl(&["daemon-reload"]);
        let _ = unit::systemctl(&["reset-failed", UNIT]);
    }
    println!("{}", if has_work { "Shoal is uninstalled" } else { "nothing to do: Shoal is not installed" });
    Ok(ExitCode::SUCCESS)
}

/// Rejects a mistyped `--data`, which would leave the installed node's pods running without a binary to stop them.
fn check_no_node_is_missed(given: &Path, layout: &InstallLayout, unit_text: Option<&str>) -> Result<(), Failure> {
    // `--data` is also the cure for a configuration that cannot be read.
    let Ok(Some(installed)) = find_node(None, layout, unit_text) else { return Ok(()) };
    Err(Failure::new(format!(
        "{} is not the data directory of the installed node, which is {}; nothing was changed. Correct --data, or omit it",
        given.display(),
        installed.data.display()
    )))
}

/// The node that the installation runs, if it has left anything on the host.
fn find_node(
    data: Option<&Path>,
    layout: &InstallLayout,
    unit_text: Option<&str>,
) -> Result<Option<NodeSettings>, Failure> {
    let data = match data {
        Some(data) => std::path::absolute(data)?,
        None => {
            let sources = UpRequest::of_unit(unit_text).sources(layout)?;
            let settings = Settings::load(&sources).map_err(|error| {
                let cause = Failure::from(error);
                Failure::new(format!(
                    "failed to find the data directory: {}. Fix that, or pass --data",
                    cause.message()
                ))
            })?;
            settings.node.data
        }
    };
    let name = data.display().to_string();
    if layout.staging.is_some() && !is_staged_node(&data, layout)? {
        return Ok(None);
    }
    let node = started::settings(None, Some(&name));
    let node = node.or_else(|_| started::settings(Some(Path::new(EMPTY_FILE)), Some(&name)))?;
    // Pods and rules outlive a data directory that was deleted by hand, and the run directory outlives a purge.
    let has_run = node.run.join("ns").exists() || (data == Path::new(SYSTEM_DATA) && node.run.exists());
    let is_present = if data.exists() { !purge::is_foreign(&data) } else { has_run };
    Ok(is_present.then_some(node))
}

/// Whether the node in `data` was last started from this staged installation. The host's default node never counts.
fn is_staged_node(data: &Path, layout: &InstallLayout) -> Result<bool, Failure> {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if !data.exists() || resolve(data) == resolve(Path::new(SYSTEM_DATA)) {
        return Ok(false);
    }
    let started_with = started::sources(None, Some(&data.display().to_string())).ok().and_then(|sources| sources.file);
    if started_with.as_deref().map(resolve) != Some(resolve(&layout.config())) {
        println!("kept {}: this installation did not start a node there", data.display());
        return Ok(false);
    }
    match NodeLock::holder(data).and_then(unit::unit_of) {
        Some(name) => Err(Failure::new(format!(
            "systemd runs this node, and --units does not touch systemd; run `systemctl disable --now {name}` first"
        ))),
        None => Ok(true),
    }
}

/// Disables and stops the unit, even if its node never got as far as creating a data directory.
fn stop_service() -> Result<(), Failure> {
    let is_loaded = unit::property(UNIT, "LoadState").as_deref() == Some("loaded");
    let disabled = unit::systemctl(&["disable", UNIT]);
    if is_loaded {
        disabled.map_err(Failure::new)?;
        println!("stopping and disabling {UNIT}");
        // The next step waits for the node process, and kills it if it hangs.
        unit::systemctl(&["stop", "--no-block", UNIT]).map_err(Failure::new)?;
    }
    Ok(())
}
