//! `shoal net`: Service routing and packet traces.

use std::process::ExitCode;

use crate::arguments::net::{NetCommand, NetFlags, NetTraceFlags};
use crate::client::{self, Session};
use crate::explain::Planners;
use crate::failure::Failure;
use shoal_model::explain::{TraceRequest, missing_pod_line};

/// Runs the command.
pub fn run(flags: &NetFlags, planners: &dyn Planners) -> Result<ExitCode, Failure> {
    match &flags.command {
        NetCommand::Table(flags) => client::run(planners.print_service_table(flags)),
        NetCommand::Trace(flags) => client::run(print_trace(flags, planners)),
    }
}

async fn print_trace(flags: &NetTraceFlags, planners: &dyn Planners) -> Result<ExitCode, Failure> {
    let wrong = || Failure::new(format!("{:?} is not a destination with a port, such as db:5432", flags.destination));
    let (to, port) = flags.destination.rsplit_once(':').ok_or_else(wrong)?;
    let port = port.parse().map_err(|_| wrong())?;
    let name = match flags.pod.split_once('/') {
        None => flags.pod.as_str(),
        Some(("pod" | "pods" | "po", name)) => name,
        Some(_) => return Err(Failure::new(format!("{:?} is not a pod; use NAME or pod/NAME", flags.pod))),
    };
    let session = Session::open(&flags.client).await?;
    let request = TraceRequest {
        namespace: session.namespace.clone(),
        pod: name.to_owned(),
        to: to.to_owned(),
        port,
        protocol: flags.protocol.to_uppercase(),
        domain: flags.domain.clone(),
    };
    print_lines(name, &planners.trace(&session, &request).await?)
}

/// Fails if nothing could be traced. A dropped packet is a result, not a failure.
fn print_lines(pod: &str, lines: &[String]) -> Result<ExitCode, Failure> {
    let missing = missing_pod_line(pod);
    if lines.contains(&missing) {
        return Err(Failure::new(missing));
    }
    lines.iter().for_each(|line| println!("{line}"));
    Ok(ExitCode::SUCCESS)
}
