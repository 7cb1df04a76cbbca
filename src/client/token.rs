//! `shoal token`: what lets nodes into the cluster.

use std::io::{IsTerminal, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::arguments::cluster::{TokenCommand, TokenFlags};
use super::client::resources::{items, text};
use super::client::{self, JSON, Session};
use super::failure::Failure;
use super::get::table::ObjectTable;
use crate::system;
use shoal_model::Timestamp;
use shoal_model::age::human_duration;

const PATH: &str = "/shoal/v1/tokens";
/// What every token starts with: the version of its form.
const PREFIX: &str = "shoal1.";
/// Fewest parts: version, fingerprint of the authority, id, secret.
const PARTS: usize = 4;
/// Longest token, in bytes.
const MAX_BYTES: usize = 1024;

/// Runs the command.
pub fn run(flags: &TokenFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        match &flags.command {
            TokenCommand::Create { ttl, uses, control, output } => {
                let created = request(&session, *ttl, *uses, *control).await?;
                deliver(&created, output.as_deref())?;
            }
            TokenCommand::List(output) if output.is_json() => std::println!("{:#}", session.get(PATH, JSON).await?),
            TokenCommand::List(_) => {
                let tokens = session.get(PATH, JSON).await?;
                print!("{}", listed(&tokens, system::now()));
            }
            TokenCommand::Revoke { id } => {
                check_id(id)?;
                session.write(Method::DELETE, &format!("{PATH}/{id}"), JSON, &json!({})).await?;
                println!("token {id} revoked; nodes that joined with it remain members");
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Makes a token that lets in `uses` nodes, any number where that is not given.
///
/// # Errors
/// Where the cluster refuses.
pub async fn make(session: &Session, ttl: Duration, uses: Option<u32>) -> Result<String, Failure> {
    Ok(text(&request(session, ttl, uses, false).await?, "/token"))
}

async fn request(session: &Session, ttl: Duration, uses: Option<u32>, control: bool) -> Result<Value, Failure> {
    let mut wanted = json!({ "ttl_seconds": ttl.as_secs() });
    if let (Some(uses), Some(wanted)) = (uses, wanted.as_object_mut()) {
        wanted.insert("uses".into(), uses.into());
    }
    // An older server rejects the field.
    if let Some(wanted) = wanted.as_object_mut().filter(|_| control) {
        wanted.insert("control".into(), true.into());
    }
    session.write(Method::POST, PATH, JSON, &wanted).await
}

/// Prints a new token, or writes it to `output`.
fn deliver(created: &Value, output: Option<&Path>) -> Result<(), Failure> {
    let token = text(created, "/token");
    match output {
        Some(path) => {
            let failed = |error| Failure::new(format!("failed to write the token to {}: {error}", path.display()));
            write_token(path, &token).map_err(failed)?;
            eprintln!("token written to {}", path.display());
        }
        None => println!("{token}"),
    }
    if is_worker_only(created) {
        eprintln!(
            "note: the token lasts more than a day, so it admits only workers that are never promoted; see --control"
        );
    }
    // Only for people: scripts take the one line.
    if std::io::stderr().is_terminal() && std::io::stdout().is_terminal() {
        let step = if output.is_some() {
            "copy the file to it with `scp -p`"
        } else {
            "save the token there in a file with mode 0600"
        };
        eprintln!("to add a node, {step}, and run: sudo shoal up --join MEMBER-ADDRESS:6443 --token-file FILE");
    }
    Ok(())
}

fn is_worker_only(token: &Value) -> bool {
    token.get("workerOnly") == Some(&Value::Bool(true))
}

/// Writes a file that only its owner can read, as `--token-file` requires.
fn write_token(path: &Path, token: &str) -> std::io::Result<()> {
    let mut file = system::private_file().create(true).truncate(true).open(path)?;
    // An existing file keeps its mode when it is opened. A device such as /dev/stdout must keep it.
    #[cfg(unix)]
    if file.metadata()?.is_file() {
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    }
    writeln!(file, "{token}")
}

/// The tokens as a table.
fn listed(tokens: &Value, now: Timestamp) -> String {
    let rows = items(tokens, "items").iter().map(|token| {
        let left = token.get("usesLeft").and_then(Value::as_u64).map_or("any".to_owned(), |uses| uses.to_string());
        let end = text(token, "/expires");
        let end = match Timestamp::parse(&end) {
            Some(end) if end <= now => "expired".to_owned(),
            Some(end) => format!("in {}", human_duration((end.0 - now.0) / 1_000_000)),
            None => end,
        };
        let admits = if is_worker_only(token) { "workers" } else { "any role" };
        vec![text(token, "/id"), left, end, admits.to_owned()]
    });
    let mut table = ObjectTable::plain(&["id", "uses left", "expires", "admits"], rows.collect());
    table.render(false)
}

fn check_id(id: &str) -> Result<(), Failure> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !id.is_empty() && !id.contains('.') && id.len() <= 128 && id.chars().all(plain) {
        return Ok(());
    }
    Err(Failure::usage("invalid token ID; `shoal token list` shows the IDs"))
}

/// Checks the form of a token, and gives it without blanks around it; nothing is sent anywhere for it.
///
/// # Errors
/// Where it cannot be one.
pub fn check(token: &str) -> Result<String, Failure> {
    // `--token "$(cat FILE)"` passes on the byte order mark of the file.
    let token = token.trim_start_matches('\u{FEFF}').trim();
    let whole = token.starts_with(PREFIX) && token.len() <= MAX_BYTES;
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=+/".contains(c);
    let sound = |part: &str| !part.is_empty() && part.chars().all(plain);
    if whole && token.split('.').count() >= PARTS && token.split('.').all(sound) {
        return Ok(token.to_owned());
    }
    Err(Failure::usage(
        "the token is incomplete or not a Shoal join token: copy the whole line that `shoal token create` prints \
         (shoal1.FINGERPRINT.ID.SECRET.CHECK)",
    ))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_whole_tokens_pass() {
        assert_eq!(check("\u{FEFF}shoal1.ab.cd.ef\r").unwrap(), "shoal1.ab.cd.ef");
        assert_eq!(check(" shoal1.ab.cd.ef\n").unwrap(), "shoal1.ab.cd.ef");
        let long = format!("shoal1.a.b.{}", "c".repeat(2000));
        for token in
            ["", "shoal1", "shoal1.a.b", "shoal1.a..c", "shoal2.a.b.c", "K10a::server:b", "shoal1.a.b.c d", &long]
        {
            let failure = check(token).unwrap_err();
            assert!(failure.message().contains("shoal token create"), "{token}: {failure:?}");
            assert!(!token.contains('.') || !failure.message().contains(token), "the message repeats no secret");
        }
    }

    #[test]
    fn tokens_are_listed_with_what_is_left_of_them() {
        let now = Timestamp::parse("2026-11-20T08:00:00Z").unwrap();
        let tokens = json!({ "items": [
            { "id": "ab", "usesLeft": 2, "expires": "2026-11-20T09:30:00Z" },
            { "id": "cd", "usesLeft": null, "expires": "2026-11-20T07:00:00Z", "workerOnly": true },
        ] });
        let expect = "ID   USES LEFT   EXPIRES   ADMITS\nab   2           in 90m    any role\ncd   any         expired   workers\n";
        assert_eq!(listed(&tokens, now), expect);
    }

    #[test]
    fn a_token_file_is_private_even_if_it_existed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "an earlier and much longer content").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        write_token(&path, "shoal1.a.b.c").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "shoal1.a.b.c\n");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_token_is_not_taken_for_its_id() {
        assert!(check_id("3k9x").is_ok());
        for id in ["", "shoal1.a.b.c", "a/b", "a b"] {
            assert!(check_id(id).is_err(), "{id}");
        }
    }
}
