//! Checks that faults of Shoal do not harm workloads. Only a cut link and a dead machine excuse a failure.

#[cfg(test)]
mod tests;

use super::Verdict;
use crate::history::workloads::{DatabaseRecord, PodRecord, ProbeRecord, WorkloadHistory};
use crate::history::{ChaosHistory, InjectedFault, Micros};
use crate::scenario::Act;
use crate::workloads::manifests::{JOB, WEB};

/// How long after a cut two nodes may take to route traffic to each other again.
const RECONNECT: Micros = 10_000_000;
/// How long a machine may take after power-on to serve again.
const BOOT: Micros = 20_000_000;

/// All workload checks, in the order of the report.
pub fn verdicts(seen: &WorkloadHistory, faults: &[InjectedFault]) -> Vec<Verdict> {
    let mut verdicts = vec![
        containers_keep_running(seen, faults),
        job_completes(seen, faults),
        // A node answers lookups from its own tables, so no lookup crosses a link.
        probes_succeed("no DNS lookup fails", &seen.lookups, |probe| is_off(&probe.node, probe, faults)),
        probes_succeed("no Ingress request fails, except across a cut link", &seen.ingress, |probe| {
            ingress_is_excused(probe, seen, faults)
        }),
    ];
    if let Some(database) = &seen.database {
        verdicts.push(no_row_is_lost(database));
        verdicts.push(probes_succeed("no insert fails, except across a cut link", &seen.inserts, |probe| {
            insert_is_excused(probe, &database.node, faults)
        }));
    }
    if deaths(faults).next().is_some() {
        verdicts.push(pods_fail_over(seen, faults));
    }
    verdicts
}

/// The measured failover times, for the report.
pub fn failover_notes(history: &ChaosHistory) -> impl Iterator<Item = String> {
    deaths(&history.faults).filter_map(|death| {
        let took = failover_time(history.workloads.as_ref()?, death).ok()?;
        Some(format!("the pods of {} ran elsewhere after {} ms", death.nodes.join(","), took / 1000))
    })
}

fn containers_keep_running(seen: &WorkloadHistory, faults: &[InjectedFault]) -> Verdict {
    let mut verdict = Verdict::new("no container is stopped or restarted");
    for before in seen.pods_before.iter().filter(|pod| !died(pod, faults)) {
        let harm = harm(before, seen.pods_after.iter().find(|pod| pod.uid == before.uid));
        verdict.demand(harm.is_none(), || format!("{} on {}: {}", before.name, before.node, harm.unwrap_or_default()));
    }
    verdict
}

fn harm(before: &PodRecord, after: Option<&PodRecord>) -> Option<String> {
    let Some(after) = after else { return Some("the pod is gone".into()) };
    if (after.restarts, &after.container_id) != (before.restarts, &before.container_id) {
        return Some(format!("the container was replaced; its restart count is {}", after.restarts));
    }
    (!after.running).then(|| "the container is stopped or the pod is being deleted".into())
}

fn job_completes(seen: &WorkloadHistory, faults: &[InjectedFault]) -> Verdict {
    let mut verdict = Verdict::new("the Job completes without a failed pod");
    let lost = seen.pods_before.iter().filter(|pod| pod.app == JOB && died(pod, faults)).count();
    // A replacement pod can be lost again with each later death.
    let excused = (lost * deaths(faults).count()) as u64;
    verdict.demand(seen.job.is_some_and(|job| job.complete && job.failed_pods <= excused), || match seen.job {
        Some(job) => format!("complete: {}, failed pods: {}", job.complete, job.failed_pods),
        None => "the Job cannot be read".into(),
    });
    verdict
}

fn no_row_is_lost(database: &DatabaseRecord) -> Verdict {
    let mut verdict = Verdict::new("no acknowledged row is lost");
    match &database.stored {
        Ok(stored) => {
            for id in &database.acknowledged {
                verdict.demand(stored.contains(id), || format!("row {id} is missing"));
            }
        }
        Err(error) => verdict.demand(false, || format!("the rows cannot be read: {error}")),
    }
    verdict
}

fn probes_succeed(name: &'static str, probes: &[ProbeRecord], is_excused: impl Fn(&ProbeRecord) -> bool) -> Verdict {
    let mut verdict = Verdict::new(name);
    for probe in probes.iter().filter(|probe| !is_excused(probe)) {
        verdict.demand(probe.failure.is_none(), || {
            let (from, to, error) = (probe.began / 1000, probe.ended / 1000, probe.failure.as_deref());
            format!("{}, from {from} to {to} ms: {}", probe.node, error.unwrap_or_default())
        });
    }
    verdict
}

/// The proxy may pick a pod on any node, so each cut of the proxy's node may be in the request's path.
fn ingress_is_excused(probe: &ProbeRecord, seen: &WorkloadHistory, faults: &[InjectedFault]) -> bool {
    let crosses = |cut: &InjectedFault| cut.nodes.contains(&probe.node) && overlaps(probe, cut, 0);
    let precedes_withdrawal =
        |death: &InjectedFault| death.began <= probe.ended && probe.began <= death.began + seen.withdrawal_limit;
    cuts(faults).any(crosses) || deaths(faults).any(precedes_withdrawal) || is_off(&probe.node, probe, faults)
}

fn insert_is_excused(probe: &ProbeRecord, database: &String, faults: &[InjectedFault]) -> bool {
    let crosses = |cut: &InjectedFault| {
        let separates = probe.node != *database && cut.nodes.contains(&probe.node) && cut.nodes.contains(database);
        separates && overlaps(probe, cut, RECONNECT)
    };
    cuts(faults).any(crosses) || is_off(&probe.node, probe, faults) || is_off(database, probe, faults)
}

fn pods_fail_over(seen: &WorkloadHistory, faults: &[InjectedFault]) -> Verdict {
    let mut verdict = Verdict::new("the Deployment's pods of a dead machine run elsewhere in time");
    for death in deaths(faults) {
        let error = match failover_time(seen, death) {
            Ok(took) if took <= seen.failover_limit => None,
            Ok(took) => Some(format!("it took {} ms; the limit is {} ms", took / 1000, seen.failover_limit / 1000)),
            Err(error) => Some(error.to_owned()),
        };
        verdict.demand(error.is_none(), || format!("{}: {}", death.nodes.join(","), error.unwrap_or_default()));
    }
    verdict
}

/// Time from a death until all replicas run on other nodes.
fn failover_time(seen: &WorkloadHistory, death: &InjectedFault) -> Result<Micros, &'static str> {
    let replicas = seen.pods_before.iter().filter(|pod| pod.app == WEB).count();
    let before = seen.placements.iter().rfind(|placement| placement.at <= death.began);
    if !before.is_some_and(|placement| placement.nodes.iter().any(|node| death.nodes.contains(node))) {
        return Err("no pod of the Deployment ran on it, so the fault tested nothing");
    }
    let mut after = seen.placements.iter().filter(|placement| placement.at > death.began);
    let replaced =
        after.find(|placement| placement.nodes.iter().filter(|node| !death.nodes.contains(node)).count() >= replicas);
    replaced.map(|placement| placement.at - death.began).ok_or("its pods never ran elsewhere")
}

fn cuts(faults: &[InjectedFault]) -> impl Iterator<Item = &InjectedFault> {
    faults.iter().filter(|fault| matches!(fault.act, Act::Cut | Act::CutOneWay))
}

fn deaths(faults: &[InjectedFault]) -> impl Iterator<Item = &InjectedFault> {
    faults.iter().filter(|fault| fault.act == Act::PowerOff)
}

fn died(pod: &PodRecord, faults: &[InjectedFault]) -> bool {
    deaths(faults).any(|death| death.nodes.contains(&pod.node))
}

/// Whether a machine was off or booting during a probe.
fn is_off(node: &String, probe: &ProbeRecord, faults: &[InjectedFault]) -> bool {
    deaths(faults).any(|death| death.nodes.contains(node) && overlaps(probe, death, BOOT))
}

fn overlaps(probe: &ProbeRecord, fault: &InjectedFault, recovery: Micros) -> bool {
    fault.began <= probe.ended && fault.ended.is_none_or(|ended| probe.began <= ended + recovery)
}
