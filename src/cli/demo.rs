//! `shoal demo`: applies the built-in example, waits until it serves, and prints its address.
//!
//! `connect` waits for a node that is still starting, and `example` holds the manifests.

mod connect;
mod example;

use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use self::example::ObjectOrigin;
use crate::apply::{ApplyTarget, wait};
use crate::arguments::objects::DemoFlags;
use crate::client::resources::{self, items, text};
use crate::client::{self, Session, escape, warnings};
use crate::failure::Failure;
use crate::{delete, logs};

/// Maximum time for the host port to respond after its pod is ready.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An object of the example, and the origin of the live object with its name.
struct ExampleObject {
    manifest: Value,
    target: ApplyTarget,
    origin: ObjectOrigin,
}

/// Runs the command.
pub fn run(flags: &DemoFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = connect::wait_for_api(&flags.client, flags.timeout).await?;
        let served = resources::discover(&session).await?;
        let mut objects = Vec::new();
        for manifest in example::manifests()?.into_iter().chain([example::former_manifest()?]) {
            let target = ApplyTarget::of(&session, &served, &manifest)?;
            let origin = ObjectOrigin::of(session.find(&target.path).await?.as_ref(), &manifest);
            objects.push(ExampleObject { manifest, target, origin });
        }
        let former =
            objects.pop().filter(|object| matches!(object.origin, ObjectOrigin::Demo | ObjectOrigin::SameSpec));
        if flags.delete {
            objects.extend(former);
            remove(&session, &objects, flags.timeout).await?;
        } else {
            // A running example keeps its former name: its pod holds the host port, and other objects may select it.
            if let Some((last, former)) = objects.last_mut().zip(former)
                && last.origin == ObjectOrigin::Absent
            {
                *last = former;
            }
            let exposed = objects.last().map_or_default(|object| object.target.name.clone());
            deploy(&session, objects, flags).await?;
            announce(&session, &exposed, flags.port).await?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn deploy(session: &Session, objects: Vec<ExampleObject>, flags: &DemoFlags) -> Result<(), Failure> {
    if let Some(ExampleObject { target, .. }) = objects.iter().find(|object| object.origin == ObjectOrigin::Unrelated) {
        return Err(Failure::new(format!(
            "{} already exists in namespace {} and is not part of the example; nothing was changed. Choose another \
             namespace with --namespace",
            target.resource.qualified(&target.name),
            target.namespace
        )));
    }
    let mut applied = Vec::new();
    for ExampleObject { manifest, target, .. } in objects {
        let (done, _) = target.apply(session, &example::customize(manifest, flags.port), "force=true").await?;
        println!("{} {done}", target.resource.qualified(&target.name));
        applied.push(target);
    }
    wait::until_ready(session, &applied, flags.timeout).await
}

async fn remove(session: &Session, objects: &[ExampleObject], timeout: Duration) -> Result<(), Failure> {
    // Next to an unrelated object, one that merely looks like the example probably belongs to the same application.
    let has_unrelated = objects.iter().any(|object| object.origin == ObjectOrigin::Unrelated);
    // A Deployment then outlives its pods, so the host port is free when the command returns.
    let options = delete::options("Foreground", None);
    let mut deleted = Vec::new();
    for ExampleObject { target, origin, .. } in objects.iter().filter(|object| object.origin != ObjectOrigin::Absent) {
        if *origin == ObjectOrigin::Demo || !has_unrelated {
            deleted.extend(delete::remove(session, &options, &target.resource, &target.namespace, &target.name).await?);
        } else {
            let name = target.resource.qualified(&target.name);
            warnings::print(&format!("{name} was not created by `shoal demo` and is not deleted"));
        }
    }
    if deleted.is_empty() {
        eprintln!("the example is not running in namespace {}", session.namespace);
    }
    delete::wait(session, &deleted, timeout).await
}

/// Prints the address of the example once it has responded there.
async fn announce(session: &Session, deployment: &str, port: u16) -> Result<(), Failure> {
    let pods = logs::list_pods(session, &format!("app={deployment}")).await?;
    let is_serving =
        |pod: &&Value| text(pod, "/status/phase") == "Running" && pod.pointer("/metadata/deletionTimestamp").is_none();
    let pod = items(&pods, "items").iter().find(is_serving);
    let host = pod.and_then(|pod| text(pod, "/status/hostIP").parse::<IpAddr>().ok());
    let (Some(pod), Some(host)) = (pod, host) else {
        return Err(Failure::new("the example's pod stopped after it became ready; check `shoal get pods`"));
    };
    let name = text(pod, "/spec/nodeName");
    // A user with permissions in one namespace cannot read Nodes.
    let node = session.find(&format!("/api/v1/nodes/{}", escape(&name))).await.ok().flatten().unwrap_or_default();
    if text(&node, "/status/nodeInfo/containerRuntimeVersion").starts_with("hollow") {
        println!(
            "\nThe example is ready, but serves no requests: node {name} simulates containers (--runtime hollow)."
        );
        return Ok(());
    }
    let url = format!("http://{}/", SocketAddr::new(host, port));
    wait_for_greeting(&url).await?;
    println!("\nThe example is serving at {url}");
    println!("Remove it with `shoal demo --delete`.");
    Ok(())
}

async fn wait_for_greeting(url: &str) -> Result<(), Failure> {
    // The default TLS configuration fails on a host without CA certificates, even for plain HTTP.
    let tls = shoal_tls::ServerVerifier::new(shoal_tls::TrustStore::cached_system()).client_config(None)?;
    let http = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().timeout(REQUEST_TIMEOUT).build()?;
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    loop {
        // The greeting fits into the first chunk, and another server's response could be of any size.
        let response = async { http.get(url).send().await?.chunk().await };
        let cause = match response.await {
            Ok(Some(body)) if body.starts_with(example::GREETING.as_bytes()) => return Ok(()),
            Ok(_) => "another server responds on that port".to_owned(),
            Err(error) => Failure::from(error.without_url()).message().to_owned(),
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(format!(
                "the example's pods are ready, but {url} does not serve it: {cause}. Check the firewall between this host \
                 and the node, or choose another port with --port"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
