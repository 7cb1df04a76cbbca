//! `shoal dashboard`: a proxy on loopback that opens the dashboard as the kubeconfig's user.
//!
//! Browsers neither trust the cluster's CA nor have the user's client certificate, so this process has the TLS
//! connections. It writes nothing to the cluster, and therefore works without a quorum.
//!
//! - `route` decides which requests of a browser are accepted.
//! - `logins` holds the one-time code and the sessions.
//! - `proxy` serves the requests.
//! - `upstream` sends them to a node, and fails over to another node.
//! - `browser` opens the link.
//! - `sessions` lists and revokes the sessions that nodes hold for log-ins with a token or OIDC.

mod browser;
mod logins;
mod proxy;
mod route;
mod sessions;
mod upstream;

use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::sync::Arc;

use tokio::net::TcpListener;

use self::logins::Logins;
use self::proxy::LoopbackProxy;
use self::upstream::ApiUpstream;
use crate::arguments::dashboard::{DashboardCommand, DashboardFlags};
use crate::client::{self, escape};
use crate::failure::Failure;

/// A fixed port keeps bookmarks, the browser's stored preferences and an SSH tunnel valid between runs.
const DEFAULT_PORT: u16 = 9780;

/// Runs the command.
pub fn run(flags: &DashboardFlags) -> Result<ExitCode, Failure> {
    match &flags.command {
        None => client::run(serve(flags)),
        Some(DashboardCommand::Sessions(output)) => client::run(sessions::list(&flags.client, output)),
        Some(DashboardCommand::Revoke(target)) => client::run(sessions::revoke(&flags.client, target)),
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the proxy until it is interrupted. Standard output gets only links, one per line.
async fn serve(flags: &DashboardFlags) -> Result<(), Failure> {
    let config = client::load_config(&flags.client).await?;
    let (upstream, user) = ApiUpstream::connect(config).await?;
    let listener = listen(flags.port).await?;
    let port = listener.local_addr()?.port();
    let query = flags.client.namespace.as_deref().map(|namespace| format!("?namespace={}", escape(namespace)));
    let page = format!("http://127.0.0.1:{port}/ui/{}", query.unwrap_or_default());
    let logins = Logins::new()?;
    let mut codes = logins.watch_code();
    let termination = crate::system::termination()?;

    let link = format!("{page}#code={}", *codes.borrow_and_update());
    eprintln!("Serving the dashboard of {} as {user:?}. This link logs in one browser:\n", upstream.current_url());
    println!("{link}");
    eprintln!("\nOn another computer, first run: {}\nPress Ctrl-C to stop.", browser::ssh_command(port));
    let mut redirect_file = if flags.no_open { None } else { browser::open(&link) };
    let print_further_links = async {
        while codes.changed().await.is_ok() {
            drop(redirect_file.take());
            eprintln!("\nA browser has logged in. To log in again, or in another browser:");
            println!("{page}#code={}", *codes.borrow_and_update());
        }
    };
    let proxy = Arc::new(LoopbackProxy { logins, upstream });
    tokio::select! {
        () = Arc::clone(&proxy).serve(listener) => {}
        () = proxy.upstream.monitor() => {}
        () = print_further_links => {}
        () = termination => {}
    }
    Ok(())
}

async fn listen(port: Option<u16>) -> Result<TcpListener, Failure> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let Some(port) = port else {
        return Ok(match bind(DEFAULT_PORT).await {
            Ok(listener) => listener,
            Err(_) => bind(0).await?,
        });
    };
    bind(port)
        .await
        .map_err(|error| Failure::new(format!("failed to listen on 127.0.0.1:{port}: {error}; choose another --port")))
}
