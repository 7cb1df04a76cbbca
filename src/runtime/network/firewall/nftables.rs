//! Opens the base chains of other programs' nftables tables, such as firewalld's or those of `/etc/nftables.conf`.
//!
//! The node's rules are inserted at the head of a chain and are recognized by their comment.

use serde_json::Value;

use super::rules::{Hook, Rules};
use super::ruleset::{Ruleset, Statement};
use crate::Error;
use crate::network::{IpFamily, link};
use crate::nft::{self, NftFamily};

/// A filter chain that is attached to the input, forward or output hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseChain {
    family: String,
    table: String,
    name: String,
    hook: Hook,
}

impl BaseChain {
    /// The address family, if this is a built-in chain of iptables' `filter` table.
    pub fn iptables_family(&self) -> Option<IpFamily> {
        let is_builtin = self.table == "filter" && self.name == self.hook.name();
        IpFamily::ALL.into_iter().find(|family| is_builtin && self.family == NftFamily::of(*family).ip)
    }

    fn path(&self) -> String {
        format!("{} {} {}", self.family, self.table, self.name)
    }

    /// The node's rules for this chain, without their comment.
    fn wanted(&self, rules: &Rules) -> Vec<String> {
        let is_filtered = |family: &IpFamily| self.family == "inet" || self.family == NftFamily::of(*family).ip;
        let all = rules.families().into_iter().filter(is_filtered).flat_map(|family| rules.at(self.hook, family));
        // An iptables in a container could not read its table any more if that had a native conntrack match.
        let readable = all.filter(|rule| self.iptables_family().is_none() || !rule.nft.contains(" ct "));
        readable.map(|rule| format!("{} accept", rule.nft)).collect()
    }
}

/// Lists the base chains of all tables but Shoal's.
pub async fn base_chains(own_table: &str) -> Result<Vec<BaseChain>, Error> {
    let listing = nft::list(&["-j", "list", "chains"]).await?.unwrap_or_default();
    let document: Value = serde_json::from_str(&listing)
        .map_err(|error| Error::System(format!("cannot read the output of `nft -j list chains`: {error}")))?;
    let items = document.get("nftables").and_then(Value::as_array).into_iter().flatten();
    let own_prefix = format!("{own_table}-");
    let is_own = |table: &str| table == own_table || table.starts_with(&own_prefix) || table.starts_with("shoal");
    Ok(items.filter_map(|item| base_chain(item.get("chain")?)).filter(|chain| !is_own(&chain.table)).collect())
}

fn base_chain(chain: &Value) -> Option<BaseChain> {
    let field = |name| chain.get(name).and_then(Value::as_str);
    let (family, table, hook) = (field("family")?, field("table")?, field("hook")?);
    let hook = Hook::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(hook))?;
    let is_other_iptables_table = family != "inet" && ["mangle", "raw", "security"].contains(&table);
    let is_filter = ["ip", "ip6", "inet"].contains(&family) && field("type")? == "filter" && !is_other_iptables_table;
    let name = field("name")?.to_owned();
    is_filter.then(|| BaseChain { family: family.to_owned(), table: table.to_owned(), name, hook })
}

/// A table of another program.
pub struct ForeignTable {
    chains: Vec<BaseChain>,
    /// The table as `nft` prints it, with handles.
    pub listing: String,
}

/// Reads the tables that `chains` belong to. A table that was deleted in the meantime is empty.
pub async fn tables(chains: impl Iterator<Item = &BaseChain>) -> Result<Vec<ForeignTable>, Error> {
    let mut by_table = std::collections::BTreeMap::<_, Vec<_>>::new();
    for chain in chains {
        by_table.entry((chain.family.clone(), chain.table.clone())).or_default().push(chain.clone());
    }
    let mut tables = Vec::new();
    for ((family, table), chains) in by_table {
        let listing = nft::list(&["-a", "-t", "-s", "list", "table", &family, &table]).await?.unwrap_or_default();
        tables.push(ForeignTable { chains, listing });
    }
    Ok(tables)
}

impl ForeignTable {
    pub fn is_firewalld(&self) -> bool {
        self.chains.iter().any(|chain| chain.table == "firewalld")
    }

    /// Commands that open each chain which denies by default. None if only the table's owner may change it.
    pub fn open(&self, rules: &Rules) -> String {
        if self.listing.lines().any(|line| line.trim().starts_with("flags ") && line.contains("owner")) {
            return String::new();
        }
        let mut commands = String::new();
        for chain in &self.chains {
            let wanted = chain.wanted(rules);
            // nft prints a rule differently from how it was written, so a digest tells whether it is current.
            let comment = format!("comment \"pods of {} ({:x})\"", rules.bridge, link::digest(wanted.concat().bytes()));
            let is_complete = self.rules_of(&chain.name).filter(|rule| rule.contains(&comment)).count() == wanted.len();
            if self.parse(is_complete.then_some(&comment)).denies_pods(&chain.name) {
                commands.push_str(&self.deletions(chain, rules));
                commands.extend(wanted.iter().map(|rule| format!("insert rule {} {rule} {comment}\n", chain.path())));
            }
        }
        commands
    }

    /// Commands that remove the node's rules.
    pub fn close(&self, rules: &Rules) -> String {
        self.chains.iter().map(|chain| self.deletions(chain, rules)).collect()
    }

    /// Also finds the rules of earlier releases, whose comment has no digest.
    fn deletions(&self, chain: &BaseChain, rules: &Rules) -> String {
        let comments = ['"', ' '].map(|end| format!("comment \"pods of {}{end}", rules.bridge));
        let own = self.rules_of(&chain.name).filter(|rule| comments.iter().any(|comment| rule.contains(comment)));
        let handles = own.filter_map(|rule| rule.rsplit_once("# handle ")?.1.parse::<u64>().ok());
        handles.map(|handle| format!("delete rule {} handle {handle}\n", chain.path())).collect()
    }

    fn rules_of(&self, name: &str) -> impl Iterator<Item = &str> {
        self.lines().filter(move |(chain, _)| *chain == name).map(|(_, line)| line)
    }

    /// Each line inside a chain, with the chain's name.
    fn lines(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut chain = None;
        self.listing.lines().filter_map(move |line| {
            if line.starts_with("\t\t") {
                return chain.map(|name| (name, line.trim()));
            }
            chain = line.strip_prefix("\tchain ").and_then(|rest| rest.split(' ').next());
            None
        })
    }

    fn parse(&self, own_comment: Option<&String>) -> Ruleset {
        let mut ruleset = Ruleset::default();
        for (name, line) in self.lines() {
            let chain = ruleset.0.entry(name.to_owned()).or_default();
            if line.starts_with("type ") {
                chain.has_drop_policy = line.contains("policy drop");
            } else if own_comment.is_some_and(|comment| line.contains(comment)) {
                chain.steps.push(Statement::AcceptPods);
            } else {
                chain.steps.extend(step(line));
            }
        }
        ruleset
    }
}

/// What a rule does, if it has nothing but counters and logging before its verdict.
fn step(rule: &str) -> Option<Statement> {
    let unquoted = rule.split('"').step_by(2).collect::<Vec<_>>().join(" ");
    let mut words = unquoted.split_whitespace();
    loop {
        match words.next()? {
            "accept" => return Some(Statement::Accept),
            "drop" | "reject" => return Some(Statement::Deny),
            "return" => return Some(Statement::Return),
            "jump" => return Some(Statement::Jump(words.next()?.to_owned())),
            "goto" => return Some(Statement::Goto(words.next()?.to_owned())),
            "counter" | "name" | "log" | "prefix" => {}
            "packets" | "bytes" | "level" | "group" | "flags" => drop(words.next()),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(policy: &str, rules: &[&str]) -> ForeignTable {
        let rules: String = rules.iter().zip(2..).map(|(rule, n)| format!("\t\t{rule} # handle {n}\n")).collect();
        let listing = format!(
            "table inet fw {{ # handle 1\n\tchain zone {{ # handle 90\n\t\treject # handle 91\n\t}}\n\n\
             \tchain fwd {{ # handle 1\n\t\ttype filter hook forward priority filter; policy {policy};\n{rules}\t}}\n}}\n"
        );
        let chain = BaseChain { family: "inet".into(), table: "fw".into(), name: "fwd".into(), hook: Hook::Forward };
        ForeignTable { chains: vec![chain], listing }
    }

    #[test]
    fn only_a_chain_that_denies_by_default_is_opened() {
        let inserted = |policy, rules: &[&str]| table(policy, rules).open(&Rules::example()).lines().count();
        assert_eq!(inserted("drop", &[]), 4);
        assert_eq!(inserted("accept", &["ct state established accept", "reject with icmpx admin-prohibited"]), 4);
        assert_eq!(inserted("accept", &["counter log prefix \"no accept: \" level info drop"]), 4);
        assert_eq!(inserted("accept", &["goto zone"]), 4);
        assert_eq!(inserted("accept", &["ip saddr @banned drop", "iifname \"eth0\" goto zone"]), 0);
        assert_eq!(inserted("drop", &["counter accept"]), 0);
    }

    #[test]
    fn rules_are_added_once() {
        let commands = table("drop", &[]).open(&Rules::example());
        let rules: Vec<_> = commands.lines().filter_map(|line| line.strip_prefix("insert rule inet fw fwd ")).collect();
        assert!(rules[0].starts_with("ip saddr 10.244.0.0/16 accept comment \"pods of shoal0 ("), "{rules:?}");
        assert!(rules[1].starts_with("ip daddr 10.244.0.0/16 accept comment \"pods of shoal0 ("), "{rules:?}");
        assert_eq!(table("drop", &rules).open(&Rules::example()), "");
        let repair = table("drop", &rules[..1]).open(&Rules::example());
        assert_eq!(repair, format!("delete rule inet fw fwd handle 2\n{commands}"));
    }

    #[test]
    fn a_table_with_an_owner_is_not_changed() {
        let mut owned = table("drop", &[]);
        owned.listing = owned.listing.replacen("\tchain", "\tflags owner,persist\n\n\tchain", 1);
        assert_eq!(owned.open(&Rules::example()), "");
    }

    #[test]
    fn only_the_rules_of_this_bridge_are_removed() {
        let rules = [
            "ip daddr 10.244.0.0/16 accept comment \"pods of shoal0\"",
            "ip saddr 10.9.0.0/16 accept comment \"pods of shoal01\"",
            "ip saddr 10.244.0.0/16 accept comment \"pods of shoal0 (1f)\"",
        ];
        let expected = "delete rule inet fw fwd handle 2\ndelete rule inet fw fwd handle 4\n";
        assert_eq!(table("drop", &rules).close(&Rules::example()), expected);
        assert_eq!(table("drop", &[]).close(&Rules::example()), "");
    }
}
