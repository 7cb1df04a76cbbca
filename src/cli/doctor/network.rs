//! The network lines of `shoal doctor`: address ranges, the version of `nft`, and the pod network test.

use std::process::{Command, Stdio};
use std::time::Duration;

use super::encryption;
use super::finding::Finding;
use crate::client;
use crate::control::{self, LocalRequest};
use crate::failure::Failure;
use crate::ranges::{self, RangeDecision};
use crate::settings::Sources;
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_plan::net::wireguard::TunnelStage;
use shoal_runtime::network::path_test::{PathCheck, PathOutcome, PathTarget};
use shoal_world::clock::{Clock as _, SystemClock};

/// The oldest `nft` that Shoal's rules are tested with.
const MIN_NFT: [u32; 3] = [1, 0, 6];
/// Longer than the node's own limit for the test; it matters if the node process is stalled.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(130);
const POD_NETWORK: &str = "pod network";

/// Whether the pod and Service ranges overlap the host's networks.
pub fn address_ranges(settings: &NodeSettings, sources: &Sources) -> Finding {
    match ranges::decide(settings, sources) {
        Ok(RangeDecision::Free(ranges)) => Finding::Good(format!("pods {}, Services {}", ranges.pods, ranges.services)),
        Ok(RangeDecision::Joiner) => Finding::Skipped("the cluster's ranges are checked when the node joins".into()),
        Ok(RangeDecision::Replaced(_, text) | RangeDecision::Overlapping(_, text)) => Finding::Limited(text),
        Ok(RangeDecision::Refused(text)) => Finding::Failed(text),
        Err(failure) => Finding::Skipped(failure.message().to_owned()),
    }
}

/// Whether `nft` is new enough.
pub fn nft_version() -> Finding {
    judge_nft_version(&nft(&["--version"]))
}

/// The results of the pod network test if a node is running; otherwise the firewall chains that drop by default.
pub fn pod_network(settings: &NodeSettings, is_running: bool) -> Vec<(&'static str, Finding)> {
    if settings.runtime == RuntimeKind::Hollow {
        return vec![skipped("the hollow runtime has no pod network")];
    }
    if !is_running {
        let reason = "no node is running; start it and run `shoal doctor` again";
        let wireguard = encryption::readiness(settings, !settings.mesh.join.is_empty());
        return [wireguard].into_iter().chain(firewall(settings)).chain([skipped(reason)]).collect();
    }
    // The cluster's setting can differ from this host's file, so only the node knows whether it encrypts.
    let status = encryption::request_status(settings).unwrap_or_default();
    let mut lines =
        encryption::paths(&status, SystemClock.now()).unwrap_or_else(|| vec![encryption::readiness(settings, false)]);
    let port = status.tunnels.filter(|report| report.stage >= TunnelStage::Prefer).map(|report| report.port);
    lines.extend(test_lines(settings, port));
    lines
}

fn skipped(reason: &str) -> (&'static str, Finding) {
    (POD_NETWORK, Finding::Skipped(reason.to_owned()))
}

/// `wireguard_port` is `None` if the node sends plain text.
fn test_lines(settings: &NodeSettings, wireguard_port: Option<u16>) -> Vec<(&'static str, Finding)> {
    match request_test(settings) {
        Ok(Some(checks)) => {
            checks.iter().map(|check| line(check, settings, wireguard_port)).chain(mtu(&checks)).collect()
        }
        Ok(None) => vec![skipped("the node runs an older release; restart it with this binary")],
        // A node that is still starting has no socket yet, and only root may connect to it.
        Err(failure) if failure.message().starts_with("cannot reach the node") => vec![skipped(failure.message())],
        Err(failure) => {
            vec![(POD_NETWORK, Finding::Failed(format!("the node did not complete the test: {}", failure.message())))]
        }
    }
}

/// A reminder of the ports that the administrator must open; `None` if no chain has a drop policy.
fn firewall(settings: &NodeSettings) -> Option<(&'static str, Finding)> {
    let chains = dropping_chains(&nft(&["list", "chains"]));
    let api = settings.listen.port();
    let wireguard = &settings.network.wireguard;
    let tunnel = if wireguard.is_enabled { wireguard.port } else { settings.network.vxlan_port };
    // A joining node learns the setting from the cluster.
    let otherwise = if wireguard.is_enabled {
        format!("; a cluster without network.encryption needs UDP port {}", settings.network.vxlan_port)
    } else {
        format!("; a cluster with network.encryption needs UDP port {}", wireguard.port)
    };
    let scrapers = match settings.agent.kubelet_port {
        0 => String::new(),
        port => format!("; Prometheus and metrics-server need TCP port {port}"),
    };
    let text = format!(
        "drop policy in {}: other nodes need UDP and TCP port {api} and UDP port {tunnel}, and pods need input and \
         forwarding on {}{scrapers}{otherwise}",
        chains.join(", "),
        settings.network.bridge
    );
    (!chains.is_empty()).then_some(("firewall", Finding::Limited(text)))
}

fn request_test(settings: &NodeSettings) -> Result<Option<Vec<PathCheck>>, Failure> {
    client::run(async {
        let response = control::ask_if_supported(&settings.run, &LocalRequest::TestPodNetwork);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        response.map_err(|_| Failure::new("the node process does not respond"))?
    })
}

fn line(check: &PathCheck, settings: &NodeSettings, wireguard_port: Option<u16>) -> (&'static str, Finding) {
    let bridge = &settings.network.bridge;
    let tunnel = match wireguard_port {
        Some(port) => format!("{port} (WireGuard)"),
        None => format!("{} (VXLAN)", settings.network.vxlan_port),
    };
    let (name, destination, cure) = match &check.target {
        PathTarget::Dns { server, .. } => {
            ("pod to DNS", server.to_string(), format!("allow UDP and TCP port 53 from {bridge} to this host"))
        }
        PathTarget::Api(address) => {
            let cure = format!("allow TCP port {} from {bridge} to this host", settings.listen.port());
            ("pod to API", address.to_string(), cure)
        }
        PathTarget::Node { name, bridge: remote, pods } => {
            let destination = if pods.is_empty() { format!("bridge {remote} of") } else { "pods of".to_owned() };
            let cure = format!("allow forwarding from and to {bridge}, and UDP port {tunnel} between the nodes");
            ("pod to node", format!("{destination} node {name}"), cure)
        }
    };
    let error = match &check.outcome {
        PathOutcome::Reached | PathOutcome::Measured { .. } => return (name, Finding::Good(destination)),
        PathOutcome::BridgeOnly => "the node responds, but its pods do not",
        PathOutcome::Failed(error) => error,
    };
    let cause = match (&check.blocker, &check.target) {
        (Some(rule), _) => format!("blocked by {rule}"),
        (None, PathTarget::Node { name, .. }) => format!(
            "no rule on this host was seen dropping the packets, so check the network or security group, and run `shoal doctor` on {name}"
        ),
        (None, _) => {
            "no firewall rule was seen dropping the packets, so check `shoal status` and the node's log".into()
        }
    };
    (name, Finding::Failed(format!("{destination}: {error}; {cause}. To fix a firewall, {cure}")))
}

/// The result for the node with the smallest path MTU; `None` if no other node was measured.
fn mtu(checks: &[PathCheck]) -> Option<(&'static str, Finding)> {
    let measured = checks.iter().filter_map(|check| match (&check.target, &check.outcome) {
        (PathTarget::Node { name, .. }, PathOutcome::Measured { mtu, largest }) => Some((*largest, *mtu, name)),
        _ => None,
    });
    let (largest, mtu, node) = measured.min()?;
    let finding = if largest == mtu {
        Finding::Good(format!("packets of {mtu} bytes reach the other nodes"))
    } else {
        Finding::Failed(format!(
            "pods have MTU {mtu}, but packets larger than {largest} bytes are lost on the way to node {node}: correct the \
             MTU of the hosts' interfaces, or set network.mtu = {largest} on every node and recreate the pods"
        ))
    };
    Some(("pod MTU", finding))
}

/// The standard output of `nft`; empty if it fails, which the line `nftables` reports.
fn nft(arguments: &[&str]) -> String {
    let output = Command::new("nft").args(arguments).stdin(Stdio::null()).output();
    output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `output` is, for example, `nftables v1.0.6 (Lester Gooch #5)`.
fn judge_nft_version(output: &str) -> Finding {
    let Some(version) = output.split_whitespace().nth(1).and_then(|word| word.strip_prefix('v')) else {
        return Finding::Skipped("`nft --version` printed no version".into());
    };
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
    if numbers[..] >= MIN_NFT[..] {
        return Finding::Good(version.to_owned());
    }
    let minimum = MIN_NFT.map(|number| number.to_string()).join(".");
    Finding::Limited(format!(
        "nft {version} is too old and may reject the Service rules: install nftables {minimum} or newer"
    ))
}

/// The input and forward chains with a drop policy in the output of `nft list chains`.
fn dropping_chains(listing: &str) -> Vec<String> {
    let (mut table, mut chain, mut found) = ("", "", Vec::new());
    for line in listing.lines().map(str::trim) {
        let name = |keyword: &str| Some(line.strip_prefix(keyword)?.split_once(" {")?.0);
        table = name("table ").unwrap_or(table);
        chain = name("chain ").unwrap_or(chain);
        let filters_pods = line.contains(" hook input ") || line.contains(" hook forward ");
        if filters_pods && line.contains("policy drop;") {
            found.push(format!("chain {chain} of nftables table {table}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_nft_is_reported() {
        for (version, is_old) in
            [("0.9.8", true), ("1.0.2", true), ("1.0.6", false), ("1.0.6.1", false), ("1.1.3", false)]
        {
            let finding = judge_nft_version(&format!("nftables v{version} (Name #5)\n"));
            assert_eq!(
                matches!(&finding, Finding::Limited(text) if text.contains("1.0.6 or newer")),
                is_old,
                "{finding:?}"
            );
        }
    }

    #[test]
    fn only_chains_that_drop_pod_traffic_are_listed() {
        let chain = |name: &str, hook: &str, policy: &str| {
            format!("\tchain {name} {{\n\t\ttype filter hook {hook} priority filter; policy {policy};\n\t}}\n")
        };
        let wall = [chain("in", "input", "accept"), chain("through", "forward", "drop")].concat();
        let listing =
            format!("table ip filter {{\n{}}}\ntable inet wall {{\n{wall}}}\n", chain("OUTPUT", "output", "drop"));
        assert_eq!(dropping_chains(&listing), ["chain through of nftables table inet wall"]);
    }
}
