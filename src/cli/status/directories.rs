//! The lines of `shoal status` about backups, the manifests directories and TLS certificates.

use crate::down::inventory::abbreviate;
use shoal_kube::print::human_duration;
use shoal_plan::cluster::automatic_backups::ReplicaBackups;
use shoal_plan::cluster::backups::BackupStatus;
use shoal_plan::cluster::manifests::ManifestStatus;
use shoal_plan::cluster::status::certificates::CertificateStatus;
use shoal_plan::cluster::status::{ImageCopies, StatusReport};
use shoal_plan::storage::copies::report::CopyReport;
use shoal_plan::storage::coverage::BackupCoverage;

/// The most volumes, and images, that the text output names.
const MAX_VOLUME_LINES: usize = 5;

/// Prints the lines, if the cluster uses these features.
pub fn print(report: &StatusReport) {
    let mut backups = report.backups.as_ref().map_or_default(backup_lines);
    backups.extend(automatic_line(&report.automatic_backups));
    let mut volumes = report.volume_backups.as_ref().map_or_default(volume_lines);
    let unsaved = &report.unsaved_volumes;
    volumes.extend(unsaved.iter().take(MAX_VOLUME_LINES).map(|volume| format!("{volume}: not saved by any backup")));
    volumes.extend((unsaved.len() > MAX_VOLUME_LINES).then(|| "`shoal status -o json` names more".to_owned()));
    let images = report.pushed_images.as_ref().map_or_default(image_lines);
    let manifests = report.manifests.as_ref().map_or_default(manifest_lines);
    let certificates = report.certificates.as_ref().map_or_default(CertificateStatus::lines);
    for (label, lines) in [
        ("Backups", backups),
        ("Copies", report.volume_copies.as_ref().map_or_default(copy_lines)),
        ("Volumes", volumes),
        ("Images", images),
        ("Manifests", manifests),
        ("TLS", certificates),
    ] {
        for (index, line) in lines.iter().enumerate() {
            println!("{:<10}{line}", if index == 0 { label } else { "" });
        }
    }
}

/// Names the data that the loss of one disk would destroy, and that no automatic copy will protect.
pub fn print_single_copies(report: &StatusReport) {
    let mut single = report.volume_copies.as_ref().map_or_default(|copies| copies.single.clone());
    if let Some(backups) = report.volume_backups.as_ref().filter(|all| all.missing + all.stale == all.volumes.len()) {
        single.retain(|name| backups.volumes.iter().any(|one| one.claim == *name || one.volume == *name));
    }
    if !single.is_empty() {
        let remedy = if report.nodes.len() > 1 { "run" } else { "join a second node, or run" };
        println!("One copy  {}; {remedy} `shoal backup schedule`", abbreviate(&single));
    }
}

fn copy_lines(copies: &CopyReport) -> Vec<String> {
    let waiting = if copies.waiting > 0 { format!(", {} without one yet", copies.waiting) } else { String::new() };
    let counts = format!("volumes with a copy on another node: {}{waiting}", copies.copied);
    let counts = (copies.copied + copies.waiting > 0).then_some(counts);
    counts.into_iter().chain(copies.returned.iter().take(MAX_VOLUME_LINES).cloned()).collect()
}

fn image_lines(images: &ImageCopies) -> Vec<String> {
    let mut lines = vec![format!("{} pushed, {} with too few copies", images.total, images.lacking)];
    for (count, state) in [(0, "no reachable node has it"), (1, "only one reachable node has it")] {
        let named = images.copies.iter().filter(|(_, copies)| **copies == count);
        lines.extend(named.take(MAX_VOLUME_LINES).map(|(image, _)| format!("{image}: {state}")));
    }
    lines
}

fn automatic_line(replicas: &[ReplicaBackups]) -> Option<String> {
    let newest = replicas.iter().filter_map(|replica| replica.files.last()).map(|file| &file.time).max()?;
    let nodes: Vec<_> = replicas.iter().filter(|one| !one.files.is_empty()).map(|one| one.node.as_str()).collect();
    Some(format!("automatic on {}; newest: {newest} (objects only, no volume data)", nodes.join(", ")))
}

fn backup_lines(backups: &BackupStatus) -> Vec<String> {
    let schedule = backups.schedule.as_ref().map_or_else(
        || "not scheduled".to_owned(),
        |schedule| {
            let every = human_duration(i64::try_from(schedule.every_seconds).unwrap_or(i64::MAX));
            format!("every {every} to {}", schedule.directory)
        },
    );
    let success = backups.last_success.as_ref().map(|file| {
        // A backup in a repository is recorded as `LOCATION#ID`.
        let has_volumes =
            file.path.rsplit_once('#').is_some_and(|(_, id)| id.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let scope = if has_volumes { "objects and local volumes" } else { "objects only, no volume data" };
        format!("{} on {} ({scope})", file.time, file.node)
    });
    let mut lines = vec![format!("{schedule}; last success: {}", success.as_deref().unwrap_or("never"))];
    lines.extend(
        backups
            .last_failure
            .iter()
            .map(|failure| format!("last failure: {} on {}: {}", failure.time, failure.node, failure.message)),
    );
    lines
}

fn volume_lines(coverage: &BackupCoverage) -> Vec<String> {
    let uncovered = coverage.missing.saturating_add(coverage.stale);
    let max_age = human_duration(i64::try_from(coverage.max_age_seconds).unwrap_or(i64::MAX));
    let stale = format!("with a backup older than {max_age}");
    let states = [
        (coverage.total.saturating_sub(uncovered).saturating_sub(coverage.excluded), "with a recent backup"),
        (coverage.missing, "with no backup"),
        (coverage.stale, stale.as_str()),
        (coverage.excluded, "excluded from backups"),
    ];
    let counts: Vec<_> =
        states.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!("{count} {state}")).collect();
    let mut lines = vec![counts.join(", ")];
    for volume in coverage.volumes.iter().take(MAX_VOLUME_LINES) {
        let name = if volume.claim.is_empty() { &volume.volume } else { &volume.claim };
        lines.push(match &volume.last_backup {
            Some(time) => format!("{name}: last backup {time}"),
            None => format!("{name}: no backup is recorded"),
        });
    }
    if uncovered > MAX_VOLUME_LINES {
        lines.push(format!("and {} more; see `shoal volume copies`", uncovered - MAX_VOLUME_LINES));
    }
    if uncovered > 0 && !coverage.scheduled {
        lines.push("to save volume data, run `shoal backup schedule` or `shoal backup --volumes`".to_owned());
    }
    lines
}

fn manifest_lines(manifests: &ManifestStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, report) in &manifests.nodes {
        lines.push(format!("{node}: {} applied, {} failed, in {}", report.applied, report.failed, report.directory));
        lines.extend(report.failures.values().map(|message| format!("  {message}")));
    }
    lines.extend(manifests.differing.iter().map(|(name, nodes)| {
        format!("{name} differs between the nodes {}; the last one to apply it wins", nodes.join(", "))
    }));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_plan::cluster::backups::BackupRecord;

    #[test]
    fn status_names_the_scope_of_the_last_backup() {
        for (path, scope) in [("/disk#1/a.backup", "objects only"), ("/repository#0123abcd", "and local volumes")] {
            let last_success = Some(BackupRecord { path: path.into(), ..BackupRecord::default() });
            let lines = backup_lines(&BackupStatus { last_success, ..BackupStatus::default() });
            assert!(lines[0].contains(scope), "{lines:?}");
        }
    }
}
