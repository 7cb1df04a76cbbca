//! What running pods cost the node: at rest, with probes, and beside one that floods its log.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use shoal::runtime::cgroup;
use tokio::time::sleep;

use super::process::{Node, field};
use crate::{Failure, IDLE, deployment, megabytes, scale};

/// The control group of the bench's shims.
const SHIMS: &str = "/shoal-shbench/shims";
/// What the containers of [`deployment`] run.
const SLEEPS: &str = "args: [sleep, forever]";
/// Connections that the peer of a probe makes.
const CONNECTS: u32 = 2_000;

pub async fn run() -> Result<(), Failure> {
    let pods: u32 = std::env::var("BENCH_PODS").map_or(Ok(500), |text| text.parse())?;
    let at_rest = cores(pods, SLEEPS).await?;
    println!("{:<44} {:>10.2} %", format!("core for {pods} pods at rest (reach 3 %)"), at_rest * 1e2);
    let probe = "{tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 30}";
    let probed = cores(pods, &format!("args: [tcp-echo], readinessProbe: {probe}, livenessProbe: {probe}")).await?;
    let each = (probed - at_rest) / f64::from(2 * pods);
    println!("{:<44} {:>10.1} %  scaled from {}/s", "core for 2,000 TCP probes/s (reach 10 %)", each * 2e5, 2 * pods);
    println!("{:<44} {:>9.0} us  {:.1}x a bare connection", "CPU for one", each * 1e6, each / bare_connection()?);
    flood().await
}

/// Cores that the node and its shims use while `pods` run with these fields in their container.
async fn cores(pods: u32, container: &str) -> Result<f64, Failure> {
    let node = Node::start("embedded").await?;
    node.apply(&deployment(0, "many").replace(SLEEPS, container))?;
    scale(&node, "many", pods).await?;
    sleep(Duration::from_secs(5)).await;
    let used = || node.usage().map(|own| own.cpu + cgroup::usage(Path::new(SHIMS)).cpu_nanos as f64 / 1e9);
    let before = used()?;
    sleep(IDLE).await;
    Ok((used()? - before) / IDLE.as_secs_f64())
}

/// Seconds of CPU to connect, accept and close on loopback.
fn bare_connection() -> Result<f64, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (address, before) = (listener.local_addr()?, clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?);
    for _ in 0..CONNECTS {
        drop((TcpStream::connect(address)?, listener.accept()?));
    }
    Ok(Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)? - before).as_secs_f64() / f64::from(CONNECTS))
}

/// One pod writes as fast as it can while others start.
async fn flood() -> Result<(), Failure> {
    let node = Node::start("embedded").await?;
    node.apply(&deployment(0, "web"))?;
    scale(&node, "web", 1).await?;
    let quiet = scale(&node, "web", 11).await?;
    node.apply(&deployment(0, "flood").replace(SLEEPS, "args: [cat, /dev/zero]"))?;
    scale(&node, "flood", 1).await?;
    let (before, begun) = (written_by_shims(), Instant::now());
    sleep(Duration::from_secs(5)).await;
    let rate = megabytes(written_by_shims().saturating_sub(before)) / begun.elapsed().as_secs_f64();
    let beside = scale(&node, "web", 21).await?;
    println!("{:<44} {rate:>7.0} MB/s", "log output of one pod (reach 1,000 MB/s)");
    println!("{:<44} {:>9.0} MB", "its log on disk (bound 53 MB)", megabytes(node.log_bytes()?));
    println!("{:<44} {:>11.2}x", "10 starts beside it, to 10 without (reach 1x)", beside.div_duration_f64(quiet));
    Ok(())
}

fn written_by_shims() -> u64 {
    let texts = cgroup::processes(Path::new(SHIMS))
        .into_iter()
        .flat_map(|pid| std::fs::read_to_string(format!("/proc/{pid}/io")));
    texts.filter_map(|text| field(&text, "wchar:").ok()).sum()
}
