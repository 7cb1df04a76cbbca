//! The lines of `shoal status` about scheduled backups, the manifests directories and TLS certificates.

use shoal_kube::print::human_duration;
use shoal_plan::cluster::backups::BackupStatus;
use shoal_plan::cluster::manifests::ManifestStatus;
use shoal_plan::cluster::status::StatusReport;
use shoal_plan::cluster::status::certificates::CertificateStatus;

/// Prints the lines, if the cluster uses these features.
pub fn print(report: &StatusReport) {
    let backups = report.backups.as_ref().map(backup_lines).unwrap_or_default();
    let manifests = report.manifests.as_ref().map(manifest_lines).unwrap_or_default();
    let certificates = report.certificates.as_ref().map(CertificateStatus::lines).unwrap_or_default();
    for (label, lines) in [("Backups", backups), ("Manifests", manifests), ("TLS", certificates)] {
        for (index, line) in lines.iter().enumerate() {
            println!("{:<10}{line}", if index == 0 { label } else { "" });
        }
    }
}

fn backup_lines(backups: &BackupStatus) -> Vec<String> {
    let schedule = backups.schedule.as_ref().map_or_else(
        || "not scheduled".to_owned(),
        |schedule| {
            let every = human_duration(i64::try_from(schedule.every_seconds).unwrap_or(i64::MAX));
            format!("every {every} to {}", schedule.directory)
        },
    );
    let success = backups.last_success.as_ref().map(|file| format!("{} on {}", file.time, file.node));
    let mut lines = vec![format!("{schedule}; last success: {}", success.as_deref().unwrap_or("never"))];
    lines.extend(
        backups
            .last_failure
            .iter()
            .map(|failure| format!("last failure: {} on {}: {}", failure.time, failure.node, failure.message)),
    );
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
