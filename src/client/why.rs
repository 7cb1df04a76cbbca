//! `shoal why`: the diagnosis of an object, a URL or a namespace, and the scheduler's filters and scores for a pod.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;

use super::arguments::planning::WhyFlags;
use super::client::{self, JSON, Session, escape, resources, warnings};
use super::diagnosis::{self, argument, has_fault, one_line};
use super::explain::Planners;
use super::failure::{FAILED, Failure};
use super::get::table::ObjectTable;
use shoal_model::diagnosis::{Application, Diagnosis, DiagnosisRequest};
use shoal_model::explain::PlacementReport;

pub const FORMS: &str = "specify KIND/NAME, such as deployment/web, or a URL that starts with http:// or https://";

/// The output of `-o json`.
#[derive(Serialize)]
struct Explanation {
    #[serde(flatten)]
    diagnosis: Option<Diagnosis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduling: Option<PlacementReport>,
}

/// Runs the command. A fault fails it, except for a pod without `--check`.
pub fn run(flags: &WhyFlags, planners: &dyn Planners) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let request = build_request(&session, flags, planners).await?;
        let pod = request.name.as_deref().filter(|_| request.kind.as_deref() == Some("Pod"));
        if flags.scheduling && pod.is_none() {
            return Err(Failure::usage("only pods are scheduled: shoal why pod/NAME --scheduling"));
        }
        let is_check = flags.check || pod.is_none();
        let diagnosis = match diagnosis::fetch(&session, &request).await {
            Err(failure) if is_check => return Err(failure),
            response => response,
        };
        if let Some(namespace) = &request.namespace
            && diagnosis.as_ref().is_ok_and(|found| found.applications.is_empty())
        {
            // A namespace that the user may not read must not look empty.
            session.get(&format!("/api/v1/namespaces/{}/pods?limit=1", escape(namespace)), JSON).await?;
        }
        let mut scheduling = None;
        if let Some(name) = pod
            && (flags.scheduling || diagnosis.is_err() || !is_scheduled(&session, name).await)
        {
            scheduling = Some(planners.placement(&session, name).await?);
        }
        if let Err(failure) = &diagnosis {
            warnings::print(&format!("only the scheduling was checked: {}", failure.message()));
        }
        let is_broken = diagnosis.as_ref().is_ok_and(|found| found.applications.iter().any(has_fault));
        if flags.output.is_some() {
            let explanation = Explanation { diagnosis: diagnosis.ok(), scheduling };
            std::println!("{}", serde_json::to_string_pretty(&explanation)?);
        } else {
            match &diagnosis {
                Ok(found) if flags.subject.is_none() => print_all(found, request.namespace.as_deref()),
                Ok(found) => found.applications.iter().for_each(print_one),
                Err(_) => {}
            }
            if let Some((name, placement)) = pod.zip(scheduling) {
                if diagnosis.is_ok() {
                    println!();
                }
                print_placement(name, placement);
            }
        }
        Ok(ExitCode::from(if is_check && is_broken { FAILED } else { 0 }))
    })
}

async fn build_request(
    session: &Session,
    flags: &WhyFlags,
    planners: &dyn Planners,
) -> Result<DiagnosisRequest, Failure> {
    let Some(subject) = flags.subject.as_deref().filter(|subject| !subject.contains("://")) else {
        // The route of a URL can be in any namespace.
        let namespace = (flags.subject.is_none() && !flags.all_namespaces).then(|| session.namespace.clone());
        return Ok(DiagnosisRequest { namespace, url: flags.subject.clone(), logs: true, ..Default::default() });
    };
    let (word, name) = subject.split_once('/').unwrap_or(("pod", subject));
    let kind = match word {
        _ if name.is_empty() => return Err(Failure::new(FORMS)),
        "pod" | "pods" | "po" => "Pod".to_owned(),
        _ => {
            let resource = resources::one(&resources::discover(session).await?, word);
            let resource = resource.map_err(|failure| Failure::new(format!("{}\n{FORMS}", failure.message())))?;
            if !planners.can_diagnose(&resource) {
                let kinds = "a workload, pod, Service, Ingress, route, PersistentVolumeClaim or autoscaler";
                return Err(Failure::new(format!("cannot diagnose a {}; specify {kinds}", resource.kind)));
            }
            resource.kind
        }
    };
    Ok(diagnosis::request_for(&kind, &session.namespace, name))
}

async fn is_scheduled(session: &Session, name: &str) -> bool {
    let path = format!("/api/v1/namespaces/{}/pods/{}", escape(&session.namespace), escape(name));
    session.get(&path, JSON).await.is_ok_and(|pod| !resources::text(&pod, "/spec/nodeName").is_empty())
}

fn print_one(application: &Application) {
    println!("{}\n", diagnosis::describe(application));
    application.urls.iter().for_each(|url| println!("URL: {}", one_line(url)));
    let checked: Vec<String> = application.checked.iter().map(ToString::to_string).collect();
    if !checked.is_empty() {
        println!("Checked: {}", checked.join(", "));
    }
    let mut by_reason: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for unchecked in &application.unchecked {
        by_reason.entry(one_line(&unchecked.reason)).or_default().push(unchecked.link.to_string());
    }
    for (reason, links) in by_reason {
        println!("Not checked: {} ({})", links.join(", "), reason.trim_end_matches('.'));
    }
}

/// A table of all applications, then the faults, which so stay on the screen.
fn print_all(found: &Diagnosis, namespace: Option<&str>) {
    if found.applications.is_empty() {
        match namespace {
            Some(name) => {
                println!("No applications found in namespace {name}. Select another with -n, or all with -A.");
            }
            None => println!("No applications found that you may read."),
        }
        return;
    }
    let rows = found.applications.iter().map(|application| {
        let Application { object, state, summary, unchecked, .. } = application;
        let links: Vec<String> = unchecked.iter().map(|one| one.link.to_string()).collect();
        let details = match application.findings.first() {
            Some(fault) => fault.reason.clone(),
            None if links.is_empty() => one_line(summary),
            None => format!("{} (not checked: {})", one_line(summary), links.join(", ")),
        };
        vec![object.namespace.clone(), argument(object), state.to_string(), details]
    });
    print!("{}", ObjectTable::plain(&["namespace", "application", "state", "details"], rows.collect()).render(false));
    for application in found.applications.iter().filter(|one| has_fault(one)) {
        let place = if namespace.is_some() { String::new() } else { format!("In {}, ", application.object.namespace) };
        println!("\n{place}{}", diagnosis::describe(application));
    }
    if found.truncated {
        warnings::print("there are too many applications to list them all; specify a namespace or KIND/NAME");
    }
}

fn print_placement(name: &str, why: PlacementReport) {
    match (&why.node, &why.held) {
        (Some(node), _) => println!("pod/{name} is on {node}. If it were placed now:"),
        (None, Some(held)) => println!("pod/{name} is not scheduled: {held}. Otherwise:"),
        (None, None) => println!("pod/{name} has no node."),
    }
    let nodes = why.feasible + why.filters.iter().map(|(_, rejected, _)| rejected).sum::<usize>();
    let filters =
        why.filters.into_iter().map(|(name, count, reasons)| vec![name, count.to_string(), reasons.join(", ")]);
    let filters = ObjectTable::plain(&["filter", "rejected", "reasons"], filters.collect()).render(false);
    println!("\n{filters}\n{} of {nodes} nodes fit.", why.feasible);
    why.shortages.iter().for_each(|shortage| println!("{shortage}"));
    if !why.scores.is_empty() {
        let scores = why.scores.into_iter().map(|(node, total, parts)| vec![node, total.to_string(), parts.join(" ")]);
        print!("\n{}", ObjectTable::plain(&["node", "score", "by plugin"], scores.collect()).render(false));
    }
}
