//! The applications with problems in `shoal status`.

use std::time::Duration;

use serde_json::{Value, json};

use super::endpoint::NodeEndpoint;
use crate::control::{self, LocalRequest};
use crate::diagnosis::{self, argument, has_fault, one_line};
use crate::failure::Failure;
use shoal_diagnosis::{Application, ApplicationState, Diagnosis, DiagnosisRequest};

/// A slow diagnosis must not hold back the cluster's verdict.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout if the exit code depends on the diagnosis.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_LISTED: usize = 10;

/// The diagnosis of all applications that the user may read, or why there is none.
pub struct ApplicationHealth(Result<Diagnosis, Failure>);

impl ApplicationHealth {
    pub async fn fetch(endpoint: &NodeEndpoint, is_required: bool) -> Self {
        let timeout = if is_required { CHECK_TIMEOUT } else { TIMEOUT };
        let response = tokio::time::timeout(timeout, diagnose(endpoint)).await;
        Self(response.unwrap_or_else(|_| Err(Failure::new("the diagnosis timed out; run `shoal why -A`"))))
    }

    pub fn is_checked(&self) -> bool {
        self.0.is_ok()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|diagnosis| diagnosis.applications.is_empty())
    }

    /// Whether there is a diagnosis, and it names no fault.
    pub fn passes_check(&self) -> bool {
        self.is_checked() && self.broken().is_empty()
    }

    pub fn to_json(&self) -> Value {
        match &self.0 {
            Ok(diagnosis) => json!({ "problems": self.broken(), "truncated": diagnosis.truncated }),
            Err(failure) => json!({ "error": failure.message() }),
        }
    }

    pub fn to_text(&self) -> String {
        let diagnosis = match &self.0 {
            Ok(diagnosis) => diagnosis,
            Err(failure) => return format!("Apps      not checked: {}", one_line(failure.message())),
        };
        let (all, broken) = (&diagnosis.applications, self.broken());
        let total = format!("{}{}", if diagnosis.truncated { "more than " } else { "" }, all.len());
        let mut headline = match broken.len() {
            0 if all.is_empty() => "none".to_owned(),
            0 => format!("{total}, no problem found"),
            1 => format!("1 of {total} has a problem"),
            count => format!("{count} of {total} have problems"),
        };
        let unknown = all.iter().filter(|application| application.state == ApplicationState::Unknown).count();
        if unknown > 0 {
            headline.push_str(&format!("; {unknown} could not be diagnosed"));
        }
        let mut lines = vec![format!("Apps      {headline}")];
        for Application { object, findings, .. } in broken.iter().take(MAX_LISTED) {
            let cause = findings.first().map_or_default(|fault| one_line(&fault.message));
            lines.push(format!("{} in {}: {cause}", argument(object), object.namespace));
        }
        if broken.len() > MAX_LISTED {
            lines.push(format!("and {} more", broken.len() - MAX_LISTED));
        }
        if !broken.is_empty() {
            lines.push("Run `shoal why -A` for the evidence and the fix.".to_owned());
        }
        lines.join("\n          ")
    }

    fn broken(&self) -> Vec<&Application> {
        self.0.iter().flat_map(|diagnosis| &diagnosis.applications).filter(|one| has_fault(one)).collect()
    }
}

/// Diagnoses all applications that the user may read.
async fn diagnose(endpoint: &NodeEndpoint) -> Result<Diagnosis, Failure> {
    match endpoint {
        NodeEndpoint::Socket(run) => {
            let found = control::ask_if_supported(run, &LocalRequest::Diagnose).await?;
            found.ok_or_else(|| Failure::new(diagnosis::UNSUPPORTED))
        }
        NodeEndpoint::Api(session) => diagnosis::fetch(session, &DiagnosisRequest::default()).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_lists_a_limited_number_of_broken_applications() {
        let object = json!({ "kind": "Job", "namespace": "shop", "name": "a" });
        let mut all = vec![json!({ "object": object, "state": "Broken", "findings": [{ "message": "b\nc" }] }); 12];
        all.extend([json!({ "state": "Unknown" }), json!({ "state": "Asleep" })]);
        let health = ApplicationHealth(Ok(serde_json::from_value(json!({ "applications": all })).unwrap()));
        let text = health.to_text();
        assert!(text.starts_with("Apps      12 of 14 have problems; 1 could not be diagnosed\n"), "{text}");
        assert_eq!(text.matches("job/a in shop: b c\n").count(), MAX_LISTED);
        assert!(text.contains("and 2 more") && !health.passes_check(), "{text}");
    }

    #[test]
    fn status_does_not_pass_applications_that_it_could_not_check() {
        let health = ApplicationHealth(Err(Failure::new("no quorum")));
        assert_eq!(health.to_text(), "Apps      not checked: no quorum");
        assert!(!health.passes_check());
    }
}
