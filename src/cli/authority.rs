//! `shoal authority`: rotates the cluster CA and shows its state.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde_json::json;

use super::arguments::ClientFlags;
use super::arguments::access::{AuthorityCommand, AuthorityFlags, RotateFlags};
use super::client::new_kubeconfig::KubeconfigTemplate;
use super::client::resources::text;
use super::client::{self, JSON, Session};
use super::confirm::Confirmation;
use super::failure::Failure;
use super::get::table::ObjectTable;
use super::kubeconfig::output_file::{self, OutputFile};
use super::user;
use shoal_actors::node::boot::ADMIN_KUBECONFIG;
use shoal_api::handlers::cluster_admin::access::{AuthorityPhase, AuthorityStatus, RotationStarted};
use shoal_mesh::identity::{Credential, first_certificate, request};
use shoal_model::Timestamp;
use shoal_world::clock::{Clock as _, SystemClock};

const PATH: &str = "/shoal/v1/authority";
/// The number of users that the confirmation names.
const USERS_SHOWN: usize = 10;
/// The interval and the number of checks whether the node has rewritten its admin.kubeconfig.
const REFRESH_POLL: Duration = Duration::from_millis(100);
const REFRESH_POLLS: usize = 60;

/// Runs the command.
pub fn run(flags: &AuthorityFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        match &flags.command {
            AuthorityCommand::Rotate(rotation) => rotate(&session, &flags.client, rotation).await,
            AuthorityCommand::Status(format) => print_status(&session, format.is_json()).await,
            AuthorityCommand::Finish(confirmation) => finish(&session, *confirmation).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Reads the state of the CA. Returns `None` if the server is an older release.
///
/// # Errors
/// If the request fails.
pub async fn status(session: &Session) -> Result<Option<AuthorityStatus>, Failure> {
    Ok(session.find(PATH).await?.map(serde_json::from_value).transpose()?)
}

/// The error for a server that lacks an endpoint.
pub fn older_server(action: &str) -> Failure {
    Failure::new(format!("the server runs an older release that cannot {action}; upgrade the cluster first"))
}

async fn rotate(session: &Session, client: &ClientFlags, flags: &RotateFlags) -> Result<(), Failure> {
    let Some(before) = status(session).await? else { return rotate_older_server(session, flags).await };
    if before.phase == AuthorityPhase::Retiring {
        return Err(Failure::new(
            "the previous rotation is still retiring its old CA; try again when `shoal authority status` shows Steady",
        ));
    }
    let requested_end = (SystemClock.now() + flags.overlap).rfc3339();
    let end = before.overlap_ends.iter().fold(&requested_end, std::cmp::min);
    let when = if flags.overlap.is_zero() { "within seconds".to_owned() } else { format!("at {end}") };
    confirm(session, flags.confirmation, &when, before.phase).await?;

    let template = KubeconfigTemplate::read(client)?;
    let is_nodes_own = flags.output.is_none() && is_admin_kubeconfig(&template.source);
    let previous =
        std::fs::read(&template.source).ok().filter(|_| is_nodes_own && before.phase == AuthorityPhase::Steady);
    let mut output = match &flags.output {
        Some(path) => output_file::open_flag(Some(path))?,
        None => Some(default_output(&template.source)?),
    };
    let (key_pem, csr_pem) = request()?;
    let body = json!({ "overlapSeconds": flags.overlap.as_millis().div_ceil(1000), "request": csr_pem });
    let response = session.write(Method::POST, &format!("{PATH}/rotate"), JSON, &body).await?;
    let started: RotationStarted = serde_json::from_value(response)?;
    if output.is_some() {
        println!("{}", started.message);
    }
    let Some(certificate_pem) = started.certificate else {
        warn_without_kubeconfig();
        return Ok(());
    };
    let user = first_certificate(&certificate_pem).map_err(Failure::new)?.user().to_owned();
    let credential = Credential { certificate_pem, key_pem };
    let kubeconfig = template.render(session.url(), Some(&started.bundle), &user, &credential)?;
    match &mut output {
        None => std::print!("{kubeconfig}"),
        Some(output) => {
            if !is_rewritten_by_node(&template.source, previous.as_deref()).await {
                output.write(&kubeconfig)?;
            }
            println!("new kubeconfig: {}", output.path().display());
        }
    }
    if before.phase == AuthorityPhase::Overlap {
        eprintln!("A rotation was already running. Its overlap can be shortened but not extended.");
    }
    match started.overlap_ends.filter(|_| !flags.overlap.is_zero()) {
        Some(end) => eprintln!("Old kubeconfigs and join tokens work until {end}, or until `shoal authority finish`."),
        None => eprintln!("Old kubeconfigs and join tokens stop working as soon as all nodes trust the new CA."),
    }
    Ok(())
}

async fn rotate_older_server(session: &Session, flags: &RotateFlags) -> Result<(), Failure> {
    if !flags.overlap.is_zero() {
        return Err(Failure::new(
            "the server runs an older release without an overlap; upgrade the cluster first, or use --overlap 0s",
        ));
    }
    confirm(session, flags.confirmation, "within seconds", AuthorityPhase::Steady).await?;
    let done = session.write(Method::POST, &format!("{PATH}/rotate"), JSON, &json!({})).await?;
    println!("{}", text(&done, "/message"));
    warn_without_kubeconfig();
    Ok(())
}

fn warn_without_kubeconfig() {
    eprintln!(
        "warning: the leader runs an older release and returned no kubeconfig; run `sudo shoal kubeconfig` on a voter"
    );
}

/// Whether `path` is the file that a node maintains in its data directory.
fn is_admin_kubeconfig(path: &Path) -> bool {
    path.ends_with(ADMIN_KUBECONFIG) && path.with_file_name("pki").is_dir()
}

/// The node's own file, a file next to any other kubeconfig, or a temporary file if that directory is read-only.
fn default_output(source: &Path) -> Result<OutputFile, Failure> {
    let mut path = source.as_os_str().to_owned();
    if !is_admin_kubeconfig(source) {
        path.push(".rotated");
    }
    let temporary = || std::env::temp_dir().join(format!("shoal-{}.kubeconfig", SystemClock.now().0));
    OutputFile::open(Path::new(&path)).or_else(|_| OutputFile::open(&temporary()))
}

/// Waits until the node replaces the `previous` content of its own kubeconfig. A node that does not vote never does.
async fn is_rewritten_by_node(path: &Path, previous: Option<&[u8]>) -> bool {
    let Some(previous) = previous else { return false };
    for _ in 0..REFRESH_POLLS {
        if std::fs::read(path).is_ok_and(|content| content != previous) {
            return true;
        }
        tokio::time::sleep(REFRESH_POLL).await;
    }
    false
}

/// Lists the credentials that stop working `when`, and asks.
async fn confirm(
    session: &Session,
    confirmation: Confirmation,
    when: &str,
    phase: AuthorityPhase,
) -> Result<(), Failure> {
    if !confirmation.is_needed() {
        return Ok(());
    }
    let mut effects = vec![
        "every kubeconfig and client certificate issued before the rotation, including copies of admin.kubeconfig"
            .into(),
        "every join token".to_owned(),
        "API clients in pods that read ca.crt only at startup and started before the rotation".into(),
    ];
    let entries = user::entries(session).await.unwrap_or_default();
    let affected =
        entries.into_iter().filter(|entry| !entry.revoked && (entry.old_ca || phase == AuthorityPhase::Steady));
    let mut names: Vec<String> = affected.map(|entry| entry.name).collect();
    names.dedup();
    if !names.is_empty() {
        let more = names.len().saturating_sub(USERS_SHOWN);
        names.truncate(USERS_SHOWN);
        names.extend((more > 0).then(|| format!("and {more} more")));
        effects.push(format!("the old certificates of these users: {}", names.join(", ")));
    }
    if let Ok(Some(status)) = status(session).await
        && !status.waiting_for.is_empty()
    {
        effects.push(format!("these nodes, if they stay down for long: {}", status.waiting_for.join(", ")));
    }
    confirmation.ask(&format!("This replaces the cluster CA. The following will stop working {when}:"), &effects)
}

async fn finish(session: &Session, confirmation: Confirmation) -> Result<(), Failure> {
    let before = status(session).await?.ok_or_else(|| older_server("rotate the CA with an overlap"))?;
    if before.phase == AuthorityPhase::Overlap {
        confirm(session, confirmation, "within seconds", before.phase).await?;
    }
    let done = session.write(Method::POST, &format!("{PATH}/finish"), JSON, &json!({})).await?;
    println!("{}", text(&done, "/message"));
    eprintln!("The overlap has ended. `shoal authority status` shows Steady once the old CA is no longer trusted.");
    Ok(())
}

async fn print_status(session: &Session, as_json: bool) -> Result<(), Failure> {
    let status = status(session).await?.ok_or_else(|| older_server("report the state of the CA"))?;
    if as_json {
        std::println!("{:#}", json!(status));
        return Ok(());
    }
    let meaning = match status.phase {
        AuthorityPhase::Steady => "no rotation is running",
        AuthorityPhase::Overlap => "old and new kubeconfigs work",
        AuthorityPhase::Retiring => "the new CA signs; the old CA is trusted until all nodes have renewed",
    };
    println!("Phase         {:?} ({meaning})", status.phase);
    if let Some(end) = &status.overlap_ends {
        let is_overdue = Timestamp::parse(end).is_some_and(|end| end <= SystemClock.now());
        println!("Overlap ends  {}", if is_overdue { "when no node is awaited" } else { end });
    }
    if !status.waiting_for.is_empty() {
        println!("Waiting for   {}", status.waiting_for.join(", "));
    }
    let rows = status.authorities.into_iter().enumerate().map(|(index, ca)| {
        let role = match (index, status.phase) {
            (0, _) => "signing",
            (_, AuthorityPhase::Overlap) => "next",
            _ => "previous",
        };
        vec![ca.fingerprint, role.to_owned(), ca.created, ca.expires]
    });
    print!("\n{}", ObjectTable::plain(&["fingerprint", "role", "created", "expires"], rows.collect()).render(false));
    Ok(())
}
