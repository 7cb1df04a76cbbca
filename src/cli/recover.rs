//! `shoal recover`: rebuilds a quorum that is lost for good from the log of the node that is asked: this machine's, or one
//! that votes and is named with `--server`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::arguments::ClientFlags;
use super::arguments::cluster::RecoverFlags;
use super::client::resources::{items, text};
use super::client::{self, JSON, Session};
use super::control::{self, LocalRequest};
use super::failure::Failure;

const PATH: &str = "/shoal/v1/recover";
/// Bound on the node's restart.
const BACK_WITHIN: Duration = Duration::from_mins(1);
/// Wait between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs the command.
pub fn run(flags: &RecoverFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let node = Asked::of(&flags.client).await?;
        let report = node.recover(flags.dry_run, &flags.given_up).await?;
        let is_json = flags.output.is_json();
        if is_json {
            std::println!("{report:#}");
        } else {
            print!("{}", told(&report));
        }
        if !flags.dry_run {
            wait(&node, report.get("recoveries").and_then(Value::as_u64).unwrap_or_default()).await?;
            if !is_json {
                println!("{} is the leader; the cluster accepts writes again", text(&report, "/node"));
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// The node that is asked. The API of one that does not vote is another node's.
enum Asked {
    Here(PathBuf),
    Api(Session),
}

impl Asked {
    async fn of(flags: &ClientFlags) -> Result<Self, Failure> {
        Ok(match client::own_node(flags)? {
            Some(settings) => Self::Here(settings.run),
            None => Self::Api(Session::open(flags).await?),
        })
    }

    async fn recover(&self, dry_run: bool, given_up: &[String]) -> Result<Value, Failure> {
        match self {
            Self::Here(run) => control::ask(run, &LocalRequest::Recover { dry_run, given_up: given_up.to_vec() }).await,
            Self::Api(session) => {
                let body = json!({ "dryRun": dry_run, "givenUp": given_up });
                session.write(Method::POST, PATH, JSON, &body).await
            }
        }
    }

    async fn state(&self) -> Result<Value, Failure> {
        match self {
            Self::Here(run) => control::ask(run, &LocalRequest::Recovery).await,
            Self::Api(session) => session.get(PATH, JSON).await,
        }
    }
}

/// Waits until the node is back and leads, having been recovered.
async fn wait(node: &Asked, recoveries: u64) -> Result<(), Failure> {
    let until = Instant::now() + BACK_WITHIN;
    loop {
        let why = match node.state().await {
            Ok(state) if state.get("recoveries").and_then(Value::as_u64) >= Some(recoveries) => {
                if state.get("leads").and_then(Value::as_bool) == Some(true) {
                    return Ok(());
                }
                "it is not the leader yet".to_owned()
            }
            Ok(_) => "it has not restarted yet".to_owned(),
            Err(failure) => failure.message().to_owned(),
        };
        if Instant::now() >= until {
            return Err(Failure::new(format!(
                "the node did not recover within {} s: {why}; check its log",
                BACK_WITHIN.as_secs()
            )));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn told(report: &Value) -> String {
    let would = if report.get("dryRun").and_then(Value::as_bool) == Some(true) { "would be" } else { "is" };
    let node = text(report, "/node");
    let revision = report.get("revision").and_then(Value::as_u64).unwrap_or_default();
    let mut out = format!("{node} {would} the only voter; everything up to revision {revision} {would} kept\n");
    for replica in items(report, "replicas") {
        let (name, becomes) = (text(replica, "/node"), text(replica, "/becomes"));
        let voter = if replica.get("voter").and_then(Value::as_bool) == Some(true) { "voter" } else { "standby" };
        let becomes = becomes.replace("learner", "standby");
        let line = match replica.get("behind").and_then(Value::as_u64) {
            Some(behind) => format!("  {name}: {voter}, {behind} entries behind; follows as a {becomes}\n"),
            None => format!("  {name}: {voter}, unreachable; {becomes}\n"),
        };
        out.push_str(&line);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_says_what_would_be_kept_and_what_given_up() {
        let report = json!({ "dryRun": true, "node": "n1", "revision": 42, "replicas": [
            { "node": "n2", "voter": true, "behind": null, "becomes": "given up" },
            { "node": "n3", "voter": false, "behind": 3, "becomes": "learner" },
        ] });
        let expected = "\
n1 would be the only voter; everything up to revision 42 would be kept
  n2: voter, unreachable; given up
  n3: standby, 3 entries behind; follows as a standby
";
        assert_eq!(told(&report), expected);
    }
}
