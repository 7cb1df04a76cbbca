//! `shoal ingress check`: reports how the built-in proxy would treat the Ingresses in manifests.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::arguments::ingress::{IngressCommand, IngressFlags};
use super::client;
use super::client::manifest::{self, Manifest};
use super::failure::{FAILED, Failure};
use shoal_kube::json::text;
use shoal_plan::net::ingress::finding::{FindingOutcome, IngressFinding};
use shoal_plan::net::ingress::offline::{IngressReport, check_manifests};

/// Runs the command.
pub fn run(flags: &IngressFlags) -> Result<ExitCode, Failure> {
    let IngressCommand::Check(flags) = &flags.command;
    let mut manifests = client::run(manifest::read(&flags.files, &flags.manifests))?;
    manifests.retain(|manifest| text(&manifest.object, "/kind").eq_ignore_ascii_case("Ingress"));
    let objects: Vec<Value> = manifests.iter().map(|manifest| manifest.object.clone()).collect();
    let reports = check_manifests(&objects, &flags.namespace);
    let count =
        |outcome| reports.iter().flat_map(|report| &report.findings).filter(|one| one.outcome == outcome).count();
    let obeyed = count(FindingOutcome::Obeyed);
    let ignored = count(FindingOutcome::Ignored);
    let refused = count(FindingOutcome::Refused);
    if flags.output.is_some() {
        let items: Vec<Value> =
            manifests.iter().zip(&reports).map(|(manifest, report)| to_json(manifest, report)).collect();
        std::println!("{:#}", json!({ "items": items, "obeyed": obeyed, "ignored": ignored, "refused": refused }));
    } else {
        for (manifest, report) in manifests.iter().zip(&reports) {
            println!("{}/{} ({})", report.namespace.escape_debug(), report.name.escape_debug(), manifest.place);
            report.findings.iter().for_each(|finding| println!("  {}", describe(finding)));
        }
        let noun = if reports.len() == 1 { "Ingress" } else { "Ingresses" };
        println!("{} {noun}: {obeyed} obeyed, {ignored} ignored, {refused} refused", reports.len());
    }
    Ok(if refused == 0 { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
}

fn to_json(manifest: &Manifest, report: &IngressReport) -> Value {
    let IngressReport { namespace, name, class, findings } = report;
    json!({ "namespace": namespace, "name": name, "class": class, "source": manifest.place, "findings": findings })
}

fn describe(finding: &IngressFinding) -> String {
    let outcome = match finding.outcome {
        FindingOutcome::Refused => "refused",
        FindingOutcome::Ignored => "ignored",
        FindingOutcome::Obeyed => "obeyed ",
    };
    let key = finding.field.strip_prefix("metadata.annotations[").and_then(|rest| rest.strip_suffix(']'));
    let separator = if finding.message.is_empty() { "" } else { ": " };
    format!("{outcome}  {}{separator}{}", key.unwrap_or(&finding.field).escape_debug(), finding.message)
}
