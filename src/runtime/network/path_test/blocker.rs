//! Finds the firewall rule that drops a probe: by packet tracing in nftables, and by counters in iptables-legacy.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::{PathTarget, PathTest};
use crate::child::BoundChild;
use crate::network::IpFamily;
use crate::nft::{self, NftFamily};
use shoal_model::SharedSort as _;

/// The hooks at which tracing is switched on; each gets a chain `doctor_<hook>`.
const HOOKS: [&str; 2] = ["prerouting", "output"];
/// `nft monitor` does not report when it has subscribed.
const MONITOR_STARTUP: Duration = Duration::from_millis(300);
/// Time for `nft monitor` to print the events of a probe that was rejected at once.
const MONITOR_FLUSH: Duration = Duration::from_millis(200);
/// Maximum time for one helper program.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum trace output that is read, in bytes.
const MAX_TRACE_BYTES: u64 = 1 << 20;
/// Maximum number of iptables-legacy rules that are named; other traffic moves counters too.
const MAX_LEGACY_RULES: usize = 3;

/// Packet counters of the iptables-legacy rules and policies that drop, by description.
type DropCounters = BTreeMap<String, u64>;

/// A running trace. Its chains are in the node's own table, which the next start replaces and `shoal down` removes.
pub struct DropTrace {
    /// The family and name of that table.
    table: String,
    family: IpFamily,
    monitor: Option<BoundChild>,
    legacy: Option<DropCounters>,
}

impl DropTrace {
    /// Starts tracing the packets from and to `pod`. A part that is unavailable on this host is skipped.
    pub async fn start(test: &PathTest, target: &PathTarget, pod: IpAddr) -> Self {
        let (family, ip) = (IpFamily::of(pod), NftFamily::at(pod).ip);
        let table = format!("{ip} {}", test.table);
        let mut matches = vec![format!("{ip} saddr {pod}"), format!("{ip} daddr {pod}")];
        if matches!(target, PathTarget::Node { .. }) {
            // Encapsulation clears the trace flag.
            matches.push(format!("udp dport {} limit rate 20/second", test.tunnel_port));
        }
        let mut rules = String::new();
        for hook in HOOKS {
            rules += &format!("add chain {table} doctor_{hook} {{ type filter hook {hook} priority -500; }}\n");
            for packets in &matches {
                rules += &format!("add rule {table} doctor_{hook} {packets} meta nftrace set 1\n");
            }
        }
        let monitor = match nft::apply(&rules).await {
            Ok(()) => spawn_monitor().ok(),
            Err(error) => {
                tracing::warn!(%error, "failed to enable nftables tracing for the pod network test");
                None
            }
        };
        sleep(MONITOR_STARTUP).await;
        Self { table, family, monitor, legacy: legacy_counters(family).await }
    }

    /// Stops tracing and describes the rule that dropped packets.
    pub async fn finish(self) -> Option<String> {
        let Self { table, family, monitor, legacy } = self;
        let legacy_after = legacy_counters(family).await;
        let mut output = Vec::new();
        if let Some(mut monitor) = monitor {
            if let Some(stdout) = monitor.process.stdout.take() {
                let _ = timeout(MONITOR_FLUSH, stdout.take(MAX_TRACE_BYTES).read_to_end(&mut output)).await;
            }
            let _ = monitor.process.kill().await;
        }
        let remove = |hook| format!("flush chain {table} doctor_{hook}\ndelete chain {table} doctor_{hook}\n");
        // Fails if the chains were never added, or the table was replaced since.
        let _ = nft::apply(&HOOKS.map(remove).concat()).await;
        traced_drop(&String::from_utf8_lossy(&output)).or_else(|| match (legacy, legacy_after) {
            (Some(before), Some(after)) => counted_drops(&before, &after),
            _ => Some(format!(
                "possibly iptables-legacy, which has rules; install {} to see them",
                legacy_program(family)
            )),
        })
    }
}

fn spawn_monitor() -> std::io::Result<BoundChild> {
    let mut command = std::process::Command::new("nft");
    command.args(["monitor", "trace"]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    BoundChild::spawn(command)
}

/// The first drop in the output of `nft monitor trace`, whose lines are `trace id ID FAMILY TABLE CHAIN EVENT`.
fn traced_drop(trace: &str) -> Option<String> {
    trace.lines().find_map(|line| {
        let words: Vec<&str> = line.strip_prefix("trace id ")?.splitn(5, ' ').collect();
        let [_, family, table, chain, event] = words[..] else { return None };
        let place = format!("chain {chain} of nftables table {family} {table}");
        if event.starts_with("policy drop") {
            return Some(format!("the drop policy of {place}"));
        }
        let rule = event.trim_end().strip_prefix("rule ")?.strip_suffix(" (verdict drop)")?;
        Some(format!("the rule `{rule}` in {place}"))
    })
}

/// `None` if there are legacy tables that cannot be listed.
async fn legacy_counters(family: IpFamily) -> Option<DropCounters> {
    let names = format!("/proc/thread-self/net/{}_tables_names", NftFamily::of(family).ip);
    if std::fs::read_to_string(names).unwrap_or_default().is_empty() {
        return Some(DropCounters::new());
    }
    let listing = Command::new(legacy_program(family)).arg("-c").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(PROGRAM_TIMEOUT, listing).await.ok()?.ok()?;
    output.status.success().then(|| drop_counters(&String::from_utf8_lossy(&output.stdout)))
}

fn legacy_program(family: IpFamily) -> &'static str {
    if family == IpFamily::V4 { "iptables-legacy-save" } else { "ip6tables-legacy-save" }
}

/// Parses the output of `iptables-save -c`.
fn drop_counters(listing: &str) -> DropCounters {
    let packets = |counter: &str| counter.strip_prefix('[')?.split_once(':')?.0.parse::<u64>().ok();
    let (mut counters, mut table) = (DropCounters::new(), "");
    for line in listing.lines() {
        table = line.strip_prefix('*').unwrap_or(table);
        let Some((first, rest)) = line.split_once(' ') else { continue };
        let (what, counter) = match (first.strip_prefix(':'), rest.strip_prefix("DROP ")) {
            (Some(chain), Some(counter)) => (format!("the DROP policy of chain {chain}"), counter),
            _ if rest.contains(" -j DROP") || rest.contains(" -j REJECT") => (format!("the rule `{rest}`"), first),
            _ => continue,
        };
        *counters.entry(format!("{what} in iptables-legacy table {table}")).or_default() +=
            packets(counter).unwrap_or(0);
    }
    counters
}

/// The rules whose counters rose, the busiest first.
fn counted_drops(before: &DropCounters, after: &DropCounters) -> Option<String> {
    let rise = |rule: &str, count: u64| count.saturating_sub(before.get(rule).copied().unwrap_or(0));
    let mut risen: Vec<(u64, &str)> = after.iter().map(|(rule, count)| (rise(rule, *count), rule.as_str())).collect();
    risen.retain(|(rise, _)| *rise > 0);
    risen.shared_sort_by(|one, other| other.cmp(one));
    let rules: Vec<&str> = risen.iter().take(MAX_LEGACY_RULES).map(|(_, rule)| *rule).collect();
    (!rules.is_empty()).then(|| rules.join(" or "))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use nix::sched::{CloneFlags, unshare};
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::*;
    use crate::child::run_on_short_lived_thread;

    #[tokio::test]
    async fn trace_monitor_outlives_the_thread_that_started_it() {
        let mut monitor = run_on_short_lived_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            spawn_monitor().unwrap()
        });
        // The first fatal signal determines the exit status.
        kill(Pid::from_raw(monitor.process.id().unwrap().cast_signed()), Signal::SIGUSR1).unwrap();
        assert_ne!(monitor.process.wait().await.unwrap().signal(), Some(Signal::SIGKILL as i32));
    }

    #[test]
    fn trace_names_the_rule_or_policy_that_drops() {
        let passed = "trace id 1f ip shoal doctor_output rule ip daddr 10.244.0.2 meta nftrace set 1 (verdict continue)\n\
                      trace id 1f inet wall input rule ip saddr @drop jump drop (verdict jump drop)\n\
                      trace id 1f ip shoal doctor_output policy accept \n";
        assert_eq!(traced_drop(passed), None);
        let found = |line: &str| traced_drop(&format!("{passed}trace id 1f inet wall input {line}\n")).unwrap();
        assert_eq!(found("policy drop "), "the drop policy of chain input of nftables table inet wall");
        assert_eq!(
            found("rule udp dport 53 reject (verdict drop)"),
            "the rule `udp dport 53 reject` in chain input of nftables table inet wall"
        );
    }

    #[test]
    fn legacy_rules_are_named_only_if_their_counters_rise() {
        let listing = |policy: u64, rule: u64| {
            drop_counters(&format!(
                "*filter\n:INPUT ACCEPT [{rule}:0]\n:FORWARD DROP [{policy}:90]\n[{rule}:0] -A INPUT -i lo -j ACCEPT\n\
                 [7:1] -A INPUT -p sctp -j DROP\n[{rule}:60] -A INPUT -j REJECT --reject-with icmp-host-prohibited\nCOMMIT\n"
            ))
        };
        assert_eq!(counted_drops(&listing(3, 5), &listing(3, 5)), None);
        assert_eq!(
            counted_drops(&listing(3, 5), &listing(4, 9)).unwrap(),
            "the rule `-A INPUT -j REJECT --reject-with icmp-host-prohibited` in iptables-legacy table filter or \
             the DROP policy of chain FORWARD in iptables-legacy table filter"
        );
    }
}
