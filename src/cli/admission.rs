//! `shoal admission bypass`, and the lines of `shoal status` about admission.

use std::process::ExitCode;

use http::Method;
use serde_json::json;

use super::arguments::cluster::{AdmissionCommand, AdmissionFlags};
use super::arguments::duration::whole_seconds;
use super::client::{self, JSON, Session};
use super::failure::Failure;
use shoal_api::handlers::cluster_admin::bypass::PATH;
use shoal_plan::cluster::status::admission::{AdmissionStatus, BypassStatus, FailingWebhook};

/// Runs the command.
pub fn run(flags: &AdmissionFlags) -> Result<ExitCode, Failure> {
    let AdmissionCommand::Bypass { length, end, output } = &flags.command;
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let response = match (length, end) {
            (Some(length), _) => {
                session.write(Method::POST, PATH, JSON, &json!({ "seconds": whole_seconds(*length) })).await?
            }
            (None, true) => session.write(Method::DELETE, PATH, JSON, &json!({})).await?,
            (None, false) => session.get(PATH, JSON).await?,
        };
        if output.is_json() {
            std::println!("{}", serde_json::to_string_pretty(&response)?);
            return Ok(ExitCode::SUCCESS);
        }
        match serde_json::from_value::<AdmissionStatus>(response)?.bypass {
            Some(bypass) => println!("admission is {}", bypass_line(&bypass)),
            None => println!("admission is not bypassed"),
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Prints the bypass and the failing webhooks, if there are any.
pub fn print_status(status: &AdmissionStatus) {
    for (index, line) in status_lines(status).iter().enumerate() {
        println!("{:<10}{line}", if index == 0 { "Admission" } else { "" });
    }
}

fn status_lines(status: &AdmissionStatus) -> Vec<String> {
    let mut lines: Vec<String> = status.failing_webhooks.iter().flat_map(webhook_lines).collect();
    match &status.bypass {
        Some(bypass) => lines.push(bypass_line(bypass)),
        None if status.failing_webhooks.iter().any(|webhook| webhook.blocking) => {
            lines.push("to repair a webhook that blocks its own repair, run `shoal admission bypass --for 10m`".into());
        }
        None => {}
    }
    lines
}

fn webhook_lines(webhook: &FailingWebhook) -> [String; 3] {
    let FailingWebhook { name, configuration, rules, error, .. } = webhook;
    let kind = if webhook.mutating { "mutating" } else { "validating" };
    let effect = if webhook.blocking { "blocks" } else { "is skipped for" };
    let time = webhook.last_failure.as_ref().map_or_default(|time| format!(" at {time}"));
    [
        format!("webhook {name} ({kind}webhookconfiguration/{configuration}) fails on {}", webhook.nodes.join(", ")),
        format!("  {effect}: {rules}"),
        format!("  last error{time}: {error}"),
    ]
}

fn bypass_line(bypass: &BypassStatus) -> String {
    format!("bypassed until {}, started by {}; `shoal admission bypass --end` ends it", bypass.until, bypass.user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admission_status_merges_nodes_and_shows_the_newest_error() {
        let report = |error: &str, time: &str| AdmissionStatus {
            failing_webhooks: vec![FailingWebhook {
                name: "w.example.com".into(),
                configuration: "c".into(),
                blocking: true,
                rules: "CREATE pods".into(),
                error: error.into(),
                last_failure: Some(time.into()),
                ..FailingWebhook::default()
            }],
            ..AdmissionStatus::default()
        };
        let mut status = AdmissionStatus::default();
        assert!(status_lines(&status).is_empty());
        status.merge("a", report("refused", "2027-01-01T00:00:01Z"));
        status.merge("b", report("timed out", "2027-01-01T00:00:02Z"));
        status.merge("c", AdmissionStatus::default());
        let expected = [
            "webhook w.example.com (validatingwebhookconfiguration/c) fails on a, b",
            "  blocks: CREATE pods",
            "  last error at 2027-01-01T00:00:02Z: timed out",
            "to repair a webhook that blocks its own repair, run `shoal admission bypass --for 10m`",
        ];
        assert_eq!(status_lines(&status), expected);
    }
}
