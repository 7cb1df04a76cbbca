//! The node process of a node that is out of its cluster: it releases what the node must not keep. It then idles, so
//! that a service manager does not restart it in a loop.

use std::process::ExitCode;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;
use crate::{client, down, install};
use shoal_actors::node::boot::platform;
use shoal_actors::node::member_check::out::{OutReason, OutRecord};
use shoal_actors::settings::{NodeSettings, RuntimeKind};

/// The time between SIGTERM and SIGKILL. The cluster replaces the pods of a removed node after 40 s.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the process is told to stop. The caller holds the node's lock.
pub fn run(settings: &NodeSettings, record: &OutRecord) -> Result<ExitCode, Failure> {
    client::run(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        eprintln!("{}", record.explain(&settings.name).join("; "));
        install::tell_ready();
        let idle = async {
            while let Err(failure) = release(settings, record).await {
                tracing::error!(
                    failure = failure.message(),
                    "failed to release the node's pods and addresses; will retry"
                );
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            eprintln!("the node waits for `shoal down --reset`");
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = idle => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn release(settings: &NodeSettings, record: &OutRecord) -> Result<(), Failure> {
    if settings.runtime != RuntimeKind::Hollow {
        // This includes the cluster's settings, such as `api.address`.
        let started = crate::started::settings(None, settings.data.to_str()).ok();
        let settings = started.as_ref().unwrap_or(settings);
        let addresses = platform::release_addresses(settings).await;
        let stopped = stop_containers(settings, record).await;
        if record.reason == OutReason::Removed {
            let edge = shoal_actors::edge_process::stop(&settings.run);
            down::end_all(settings, false).await?;
            edge.map_err(|error| Failure::new(format!("failed to stop the edge process: {error}")))?;
        }
        stopped?;
        addresses?;
    }
    Ok(record.save(&settings.data)?)
}

async fn stop_containers(settings: &NodeSettings, record: &OutRecord) -> Result<(), Failure> {
    let runtime = down::open_runtime(settings).await?;
    let mut containers = runtime.containers().await?;
    containers.retain(|one| record.reason == OutReason::Removed || record.released_pods.contains(&one.id.pod_uid));
    let runtime = &*runtime;
    let stops = containers.iter().map(|container| async move {
        let terminate = async {
            runtime.stop(&container.id).await?;
            runtime.wait(&container.id).await
        };
        let _ = tokio::time::timeout(GRACE_PERIOD, terminate).await;
        runtime.remove(&container.id).await
    });
    for outcome in futures::future::join_all(stops).await {
        outcome?;
    }
    Ok(())
}
