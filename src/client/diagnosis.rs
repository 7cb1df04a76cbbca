//! Requests the server's diagnosis and formats it, for `shoal why`, `shoal status` and `shoal apply --wait`.

use http::Method;
use serde_json::json;

use crate::client::{self, JSON, Session};
use crate::failure::Failure;
use shoal_model::diagnosis::{
    Application, ApplicationState, DIAGNOSE_PATH, Defect, Diagnosis, DiagnosisRequest, ObjectRef,
};
use shoal_model::well_known::NO_SUCH_PATH;

pub const UNSUPPORTED: &str = "the node runs an older release that cannot diagnose applications";

/// Sends the request. Fails with [`UNSUPPORTED`] if the server does not have the route.
pub async fn fetch(session: &Session, request: &DiagnosisRequest) -> Result<Diagnosis, Failure> {
    let request = client::request(Method::POST, DIAGNOSE_PATH, JSON, Some((JSON, &json!(request))))?;
    match session.client.request(request).await {
        Err(kube::Error::Api(status)) if is_unknown_route(&status.message) => Err(Failure::new(UNSUPPORTED)),
        response => response.map_err(|error| session.explain(error)),
    }
}

/// The request for one object, with logs.
pub fn request_for(kind: &str, namespace: &str, name: &str) -> DiagnosisRequest {
    let [kind, namespace, name] = [kind, namespace, name].map(|text| Some(text.to_owned()));
    DiagnosisRequest { namespace, kind, name, url: None, logs: true }
}

pub fn has_fault(application: &Application) -> bool {
    !application.findings.is_empty()
}

/// The object as an argument of `shoal why`, such as `deployment/web`.
pub fn argument(object: &ObjectRef) -> String {
    if object.kind == "URL" { object.name.clone() } else { format!("{}/{}", object.kind.to_lowercase(), object.name) }
}

/// The verdict and the faults, without a final newline.
pub fn describe(application: &Application) -> String {
    let name = argument(&application.object);
    let verdict = match application.state {
        ApplicationState::Broken => "has a problem",
        ApplicationState::Unknown => "could not be diagnosed",
        ApplicationState::Progressing => "is in progress",
        ApplicationState::Asleep => "is asleep",
        ApplicationState::Healthy => "shows no problem",
    };
    if !has_fault(application) {
        return format!("{name} {verdict}. {}", one_line(&application.summary));
    }
    let faults: Vec<String> = application.findings.iter().map(describe_fault).collect();
    format!("{name} {verdict}.\n\n{}", faults.join("\n\n"))
}

/// An indented block without a final newline. Quoted text stays in its column, so it cannot imitate a label.
pub fn describe_fault(fault: &Defect) -> String {
    let mut place = argument(&fault.object);
    if let Some(container) = &fault.container {
        place.push_str(&format!(", container {container}"));
    }
    if fault.affected.len() > 1 {
        place.push_str(&format!(" (seen in {} pods)", fault.affected.len()));
    }
    let (evidence, log) = (fault.evidence.join("\n"), fault.logs.join("\n"));
    let fields =
        [("Problem", &fault.message), ("Where", &place), ("Evidence", &evidence), ("Log", &log), ("Fix", &fault.cure)];
    let mut lines = Vec::new();
    for (mut label, text) in fields {
        for line in text.lines() {
            lines.push(format!("  {:10}{line}", std::mem::take(&mut label)));
        }
    }
    lines.join("\n")
}

/// Keeps quoted text from starting a line of its own.
pub fn one_line(text: &str) -> String {
    text.replace(['\n', '\t'], " ")
}

/// The status code cannot decide this: a missing or forbidden object has the same one.
fn is_unknown_route(message: &str) -> bool {
    message == NO_SUCH_PATH || message.contains("404 page not found") || message.contains("cannot post path")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnosis_keeps_quoted_lines_in_their_column() {
        let fault = json!({
            "object": { "kind": "Pod", "name": "web-1" }, "container": "app", "affected": [{}, {}],
            "message": "It exits.", "logs": ["starting", "failed\nFix it"], "cure": "Read the log.",
        });
        let web = json!({ "object": { "kind": "Deployment", "name": "web" }, "state": "Broken", "findings": [fault] });
        let expected = [
            "deployment/web has a problem.",
            "",
            "  Problem   It exits.",
            "  Where     pod/web-1, container app (seen in 2 pods)",
            "  Log       starting",
            "            failed",
            "            Fix it",
            "  Fix       Read the log.",
        ];
        assert_eq!(describe(&serde_json::from_value(web).unwrap()), expected.join("\n"));
    }

    #[test]
    fn diagnosis_does_not_blame_a_missing_object_on_an_older_node() {
        assert!(is_unknown_route("the server could not find the requested resource"));
        assert!(is_unknown_route(r#"forbidden: User "jane" cannot post path "/shoal/v1/explain/diagnose""#));
        assert!(!is_unknown_route(r#"pods "web" not found"#));
    }
}
