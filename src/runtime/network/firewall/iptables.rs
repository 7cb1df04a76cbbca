//! Opens the `filter` table of iptables, which ufw and Docker use.
//!
//! The table is changed with iptables' own programs, because they refuse to read a table that has expressions which
//! only `nft` writes. The node's rules are in chains of their own, and each built-in chain gets one jump.

use super::program::run;
use super::rules::{Hook, Rules};
use super::ruleset::{Ruleset, Statement};
use crate::Error;
use crate::network::IpFamily;

/// The kernel interface that holds the rules. Both can be in use at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    Legacy,
    Nftables,
}

/// The `filter` table of one backend and family.
pub struct Iptables {
    program: String,
    family: IpFamily,
    listing: String,
}

impl Iptables {
    /// Reads the table; `None` if a legacy table is not in use or the program is not installed.
    pub async fn load(backend: Backend, family: IpFamily) -> Result<Option<Self>, Error> {
        // Listing a legacy table would create it.
        if backend == Backend::Legacy && !has_legacy_table(family) {
            return Ok(None);
        }
        let plain = if family == IpFamily::V4 { "iptables" } else { "ip6tables" };
        let suffixed = format!("{plain}-{}", if backend == Backend::Legacy { "legacy" } else { "nft" });
        if let Some(table) = Self::list(suffixed, family).await? {
            return Ok(Some(table));
        }
        match run(plain, &["--version"], "").await? {
            Some(version) if version.contains("nf_tables") == (backend == Backend::Nftables) => {
                Self::list(plain.to_owned(), family).await
            }
            _ => Ok(None),
        }
    }

    async fn list(program: String, family: IpFamily) -> Result<Option<Self>, Error> {
        Ok(run(&program, &["-w", "-S"], "").await?.map(|listing| Self { program, family, listing }))
    }

    /// Adds the node's rules to each built-in chain that denies by default.
    pub async fn open(&self, rules: &Rules) -> Result<(), Error> {
        self.restore(&opening(&self.listing, self.family, rules)).await
    }

    /// Removes the node's chains and the jumps to them.
    pub async fn close(&self, rules: &Rules) -> Result<(), Error> {
        self.restore(&closing(&self.listing, rules)).await
    }

    /// Applies the commands in one transaction.
    async fn restore(&self, commands: &[String]) -> Result<(), Error> {
        if commands.is_empty() {
            return Ok(());
        }
        let program = format!("{}-restore", self.program);
        let input = format!("*filter\n{}\nCOMMIT\n", commands.join("\n"));
        let output = run(&program, &["-w", "--noflush"], &input).await?;
        output.map(drop).ok_or_else(|| Error::System(format!("`{program}` is not installed")))
    }
}

/// Whether the calling thread's network namespace has a legacy `filter` table.
pub fn has_legacy_table(family: IpFamily) -> bool {
    let file = if family == IpFamily::V4 { "ip_tables_names" } else { "ip6_tables_names" };
    let names = std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    names.lines().any(|name| name == "filter")
}

/// At most 28 bytes, the limit of iptables.
fn own_chain(hook: Hook, rules: &Rules) -> String {
    let short = match hook {
        Hook::Input => "IN",
        Hook::Forward => "FWD",
        Hook::Output => "OUT",
    };
    format!("SHOAL-{short}-{}", rules.bridge)
}

fn opening(listing: &str, family: IpFamily, rules: &Rules) -> Vec<String> {
    let mut commands = Vec::new();
    for hook in Hook::ALL {
        let (builtin, own) = (hook.name(), own_chain(hook, rules));
        let is_denied = parse(listing, &own).denies_pods(builtin);
        let wanted: Vec<_> =
            rules.at(hook, family).iter().map(|rule| format!("-A {own} {} -j ACCEPT", rule.iptables)).collect();
        let present = listing.lines().filter(|line| line.starts_with(&format!("-A {own} ")));
        // Without /etc/protocols, iptables prints the protocol's other name or its number.
        let present =
            present.map(|line| line.replace("-p icmpv6 ", "-p ipv6-icmp ").replace("-p 58 ", "-p ipv6-icmp "));
        if (is_denied || has_chain(listing, &own)) && !present.eq(wanted.iter().cloned()) {
            commands.push(format!(":{own} - [0:0]"));
            commands.extend(wanted);
        }
        if is_denied {
            commands.extend(jump_deletions(listing, builtin, &own));
            commands.push(format!("-I {builtin} 1 -j {own}"));
        }
    }
    commands
}

fn closing(listing: &str, rules: &Rules) -> Vec<String> {
    let mut commands = Vec::new();
    for hook in Hook::ALL {
        let own = own_chain(hook, rules);
        if has_chain(listing, &own) {
            commands.extend(jump_deletions(listing, hook.name(), &own));
            commands.extend([format!("-F {own}"), format!("-X {own}")]);
        }
    }
    commands
}

fn has_chain(listing: &str, name: &str) -> bool {
    listing.lines().any(|line| line.strip_prefix("-N ") == Some(name))
}

fn jump_deletions(listing: &str, builtin: &str, own: &str) -> Vec<String> {
    let jump = format!("-A {builtin} -j {own}");
    vec![format!("-D {builtin} -j {own}"); listing.lines().filter(|line| *line == jump).count()]
}

/// Reads the output of `iptables -S`.
fn parse(listing: &str, own: &str) -> Ruleset {
    let mut ruleset = Ruleset::default();
    for line in listing.lines() {
        let mut parts = line.splitn(3, ' ');
        let (Some(verb), Some(name), Some(rest)) = (parts.next(), parts.next(), parts.next()) else { continue };
        let chain = ruleset.0.entry(name.to_owned()).or_default();
        match verb {
            "-P" => chain.has_drop_policy = rest == "DROP",
            "-A" => chain.steps.extend(step(rest, own)),
            _ => {}
        }
    }
    ruleset
}

fn step(rule: &str, own: &str) -> Option<Statement> {
    let rule = match rule.strip_prefix("-m comment --comment ") {
        Some(comment) if comment.starts_with('"') => comment.split_once("\" -").map(|(_, rest)| rest)?,
        Some(comment) => comment.split_once(" -").map(|(_, rest)| rest)?,
        None => rule.strip_prefix('-')?,
    };
    let mut words = rule.split(' ');
    match (words.next()?, words.next()?) {
        ("j", "ACCEPT") => Some(Statement::Accept),
        ("j", "DROP" | "REJECT") => Some(Statement::Deny),
        ("j", "RETURN") => Some(Statement::Return),
        ("j", target) if target == own => Some(Statement::AcceptPods),
        ("j", target) => Some(Statement::Jump(target.to_owned())),
        ("g", target) => Some(Statement::Goto(target.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPENED: &str = "-P FORWARD DROP\n-N SHOAL-FWD-shoal0\n-A FORWARD -j SHOAL-FWD-shoal0\n\
        -A SHOAL-FWD-shoal0 -s 10.244.0.0/16 -j ACCEPT\n-A SHOAL-FWD-shoal0 -d 10.244.0.0/16 -j ACCEPT\n\
        -A SHOAL-FWD-shoal0 -i shoal0.wg -j ACCEPT\n-A SHOAL-FWD-shoal0 -o shoal0.wg -j ACCEPT\n";

    fn open(listing: &str) -> Vec<String> {
        opening(listing, IpFamily::V4, &Rules::example())
    }

    #[test]
    fn a_chain_that_denies_by_default_is_opened() {
        for listing in [
            "-P FORWARD DROP\n-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n-A DOCKER-USER -j RETURN",
            "-P FORWARD ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited",
            "-P FORWARD ACCEPT\n-A FORWARD -m comment --comment \"999 deny - all\" -j DROP",
            "-P FORWARD ACCEPT\n-A FORWARD -j LOGDROP\n-A LOGDROP -j LOG\n-A LOGDROP -m comment --comment end -j DROP",
        ] {
            let expected = [
                ":SHOAL-FWD-shoal0 - [0:0]",
                "-A SHOAL-FWD-shoal0 -s 10.244.0.0/16 -j ACCEPT",
                "-A SHOAL-FWD-shoal0 -d 10.244.0.0/16 -j ACCEPT",
                "-A SHOAL-FWD-shoal0 -i shoal0.wg -j ACCEPT",
                "-A SHOAL-FWD-shoal0 -o shoal0.wg -j ACCEPT",
                "-I FORWARD 1 -j SHOAL-FWD-shoal0",
            ];
            assert_eq!(open(listing), expected, "{listing}");
        }
    }

    #[test]
    fn block_lists_and_open_chains_are_not_changed() {
        for listing in [
            "-P INPUT ACCEPT\n-A INPUT -s 192.0.2.1/32 -j DROP",
            "-P INPUT DROP\n-A INPUT -j ACCEPT",
            "-P INPUT ACCEPT\n-A INPUT -j f2b\n-A f2b -j RETURN\n-A f2b -j DROP",
            OPENED,
        ] {
            assert_eq!(open(listing), [""; 0], "{listing}");
        }
    }

    #[test]
    fn outdated_rules_are_replaced_and_a_jump_behind_a_reject_is_moved() {
        assert_eq!(open(&OPENED.replace("10.244.", "10.42.")).len(), 5);
        let behind = OPENED.replace("-A FORWARD", "-A FORWARD -j REJECT\n-A FORWARD");
        assert_eq!(open(&behind), ["-D FORWARD -j SHOAL-FWD-shoal0", "-I FORWARD 1 -j SHOAL-FWD-shoal0"]);
    }

    #[test]
    fn only_the_chains_of_this_node_are_removed() {
        let listing = format!("{OPENED}{}", OPENED.replace("shoal0", "shoal01"));
        let expected = ["-D FORWARD -j SHOAL-FWD-shoal0", "-F SHOAL-FWD-shoal0", "-X SHOAL-FWD-shoal0"];
        assert_eq!(closing(&listing, &Rules::example()), expected);
    }
}
