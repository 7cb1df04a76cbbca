//! The checks, as pure functions of the history. A check that examined nothing fails.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use super::history::{ApiRow, CensusView, NamedLoss, OperatorHistory, PodWrite, RescueLoss};
use super::manifests::{DATABASE, WRITERS};
use crate::check::Verdict;

/// Runs all checks. `notice` is the time that a node may take to act on a change.
pub fn all(history: &OperatorHistory, notice: Duration) -> Vec<Verdict> {
    let mut clusters = Verdict::new("at most one cluster accepts writes");
    for views in &history.censuses {
        compare_views(views, &mut clusters);
    }
    let mut requests = Verdict::new("a Ready pod is reachable through its Service");
    for request in &history.requests {
        let error = request.error.as_deref().unwrap_or_default();
        requests.demand(request.error.is_none(), || format!("{} through {}: {error}", request.pod, request.node));
    }
    let mut statuses = Verdict::new("healthy is never reported falsely");
    for sample in history.statuses.iter().filter(|sample| !sample.is_healthy || sample.at >= sample.known_from) {
        statuses.demand(!sample.is_healthy, || format!("{} reported healthy at {:.1?}", sample.node, sample.at));
    }
    let mut steps = Verdict::new("every step succeeds");
    for record in &history.steps {
        let error = record.error.as_deref().unwrap_or_default();
        steps.demand(record.error.is_none(), || format!("{}: {error}", record.step));
    }
    vec![clusters, single_writers(history, notice), api_rows(history), volume_rows(history), requests, statuses, steps]
}

/// Nodes of one cluster list each other's writes.
pub fn compare_views(views: &[CensusView], verdict: &mut Verdict) {
    for reader in views {
        for writer in views.iter().filter(|writer| writer.node != reader.node) {
            verdict.demand(reader.listed.contains(&writer.wrote), || {
                format!("{} and {} accept writes, but the first lacks {}", reader.node, writer.node, writer.wrote)
            });
        }
    }
}

/// Two containers ran at once if one wrote both before and after the other. This needs no clock.
fn single_writers(history: &OperatorHistory, notice: Duration) -> Verdict {
    let mut verdict = Verdict::new("no at-most-one pod has two writers");
    let is_exempt = |write: &PodWrite| {
        let mut periods = history.exemptions.iter().filter(|period| period.node == write.node);
        periods.any(|period| (period.from..=period.until.saturating_add(notice)).contains(&write.seen))
    };
    for workload in WRITERS {
        let mut replaced = BTreeSet::new();
        let mut last: Option<&PodWrite> = None;
        for write in history.writes.iter().filter(|write| write.workload == workload && !is_exempt(write)) {
            verdict.examined += 1;
            let Some(previous) = last.replace(write).filter(|last| last.instance != write.instance) else { continue };
            replaced.insert(previous.instance.clone());
            if replaced.contains(&write.instance) {
                verdict.breach(|| format!("{workload} on {} and {} at {:.1?}", previous.node, write.node, write.seen));
            }
        }
    }
    verdict
}

fn api_rows(history: &OperatorHistory) -> Verdict {
    let mut verdict = Verdict::new("no acknowledged object is lost unless a command named the loss");
    for row in history.rows.iter().filter(|row| !may_be_lost(history, row)) {
        for audit in history.audits.iter().filter(|audit| row.acknowledged < audit.at) {
            verdict.demand(audit.stored.contains(&row.name), || {
                let ApiRow { name, revision, acknowledged, .. } = row;
                format!("{name} (revision {revision}, at {acknowledged:.1?}) is missing at {:.1?}", audit.at)
            });
        }
    }
    verdict
}

fn may_be_lost(history: &OperatorHistory, row: &ApiRow) -> bool {
    let is_named = history.losses.iter().any(|loss| match loss {
        NamedLoss::Recovery { at, revision } => row.acknowledged < *at && row.revision > *revision,
        NamedLoss::Deletion(name) => *name == row.name,
    });
    let mut periods = history.exemptions.iter().filter(|period| period.is_given_up && period.node == row.node);
    is_named || periods.any(|period| row.acknowledged >= period.from && row.sent <= period.until)
}

/// Only a rescue may lose rows, and it must keep a prefix. Even a removed machine returns with its volumes.
fn volume_rows(history: &OperatorHistory) -> Verdict {
    let mut verdict = Verdict::new("no acknowledged row of a local volume is lost");
    for audit in &history.audits {
        let mut truncated = BTreeSet::new();
        for write in history.writes.iter().filter(|write| write.workload == DATABASE && write.seen < audit.at) {
            let covers = |loss: &RescueLoss| loss.node == write.node && (loss.from..loss.until).contains(&write.seen);
            let is_stored = audit.stored.contains(&write.line);
            match history.rescues.iter().position(covers) {
                None => verdict.demand(is_stored, || format!("{:?} is missing at {:.1?}", write.line, audit.at)),
                Some(rescue) if is_stored => verdict.demand(!truncated.contains(&rescue), || {
                    format!("a rescue kept {:?}, but lost an earlier row", write.line)
                }),
                Some(rescue) => drop(truncated.insert(rescue)),
            }
        }
    }
    verdict
}
