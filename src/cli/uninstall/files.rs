//! The files of an installation that `shoal uninstall` removes. Other files in the same directories are kept.

use std::fs;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use crate::install::layout::{InstallLayout, UNIT, draft_of};
use shoal_runtime::{directory, mounts};

/// The entries of the configuration directory that Shoal reads by default, besides those of [`InstallLayout`].
const CONFIGURATION: [&str; 2] = ["config.d", "registries.yaml"];

/// The paths that exist, in the order of their removal. `keep_data` keeps the configuration that the data depends on.
pub fn installed(layout: &InstallLayout, is_unit_own: bool, keep_data: bool) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    if is_unit_own {
        paths.push(layout.unit.with_file_name("multi-user.target.wants").join(UNIT));
        paths.push(layout.unit.with_extension("service.d"));
        paths.push(layout.unit.clone());
    }
    paths.extend([layout.boot_unit(), layout.token()]);
    if !keep_data {
        paths.extend(CONFIGURATION.map(|name| layout.config_directory.join(name)));
        paths.extend([layout.environment(), layout.previous_config(), layout.config()]);
    }
    paths.push(layout.binary.clone());
    let with_drafts = paths.into_iter().flat_map(|path| [draft_of(&path), path]);
    with_drafts.filter(|path| path.symlink_metadata().is_ok()).collect()
}

/// Removes the paths. A symbolic link is removed, not followed.
pub fn remove(layout: &InstallLayout, paths: &[PathBuf]) -> Result<(), Failure> {
    for path in paths {
        if path.starts_with(&layout.config_directory) && has_mounts(path) {
            continue;
        }
        directory::remove(path).map_err(|error| {
            Failure::new(format!("failed to remove {}: {error}; fix that and run the command again", path.display()))
        })?;
        println!("removed {}", path.display());
    }
    Ok(())
}

/// Removes the directories that are now empty, and names the files that remain in the configuration directory.
pub fn remove_directories(layout: &InstallLayout) {
    for entry in fs::read_dir(&layout.config_directory).into_iter().flatten().flatten() {
        println!("kept {}", entry.path().display());
    }
    let _ = fs::remove_dir(&layout.config_directory);
    let Some(staging) = &layout.staging else { return };
    let parents = layout.config_directory.ancestors().chain(layout.binary.ancestors()).skip(1);
    for parent in parents.filter(|parent| parent.starts_with(staging) && parent != staging) {
        let _ = fs::remove_dir(parent);
    }
}

fn has_mounts(path: &Path) -> bool {
    !path.is_symlink()
        && (mounts::is_point(path).unwrap_or(false) || mounts::below(path).is_ok_and(|all| !all.is_empty()))
}
