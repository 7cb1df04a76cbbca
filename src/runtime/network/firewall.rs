//! Lets pod traffic through the host's firewall.
//!
//! A packet that one netfilter chain accepts can still be dropped by another, so the rules must be in the firewall's
//! own chains. Only chains that deny by default are changed: a block list keeps its effect on pods. Ports that are
//! reached from other machines are left to the administrator.

mod firewalld;
mod iptables;
mod nftables;
mod program;
mod rules;
mod ruleset;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::iptables::{Backend, Iptables};
use self::rules::Rules;
use super::IpFamily;
use super::options::NetworkOptions;
use crate::Error;
use crate::nft;

/// How often legacy tables are read, which report no changes, and how long a failed attempt is not repeated.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The host's firewall, as far as one node's pods need it.
pub struct HostFirewall {
    rules: Rules,
    own_table: String,
    is_enabled: bool,
    last_pass: Mutex<Option<Pass>>,
}

/// The last attempt to open the firewall.
struct Pass {
    at: Instant,
    nft_generation: Option<u32>,
    error: Option<Error>,
}

impl HostFirewall {
    /// Changes nothing yet.
    pub fn new(options: &NetworkOptions) -> Self {
        Self {
            rules: Rules::new(options),
            own_table: options.nft_table.clone(),
            is_enabled: options.traffic.open_firewall,
            last_pass: Mutex::default(),
        }
    }

    /// Adds the rules that are missing, or removes the rules of an earlier process if the feature is disabled. Cheap
    /// if no firewall has changed. A failure is logged once and retried by a later call.
    pub fn reconcile(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.add_missing_rules())
    }

    async fn add_missing_rules(&self) {
        let Ok(mut last) = self.last_pass.try_lock() else { return };
        let nft_generation = nft::generation::read().ok();
        let is_due = last.as_ref().is_none_or(|pass| {
            let is_old = pass.at.elapsed() >= POLL_INTERVAL;
            match pass.error {
                Some(_) => is_old,
                None => self.is_enabled && (pass.nft_generation != nft_generation || is_old && has_legacy_tables()),
            }
        });
        if !is_due {
            return;
        }
        let error = if self.is_enabled { self.open().await } else { self.close().await }.err();
        if let Some(error) = error.as_ref().filter(|_| last.as_ref().is_none_or(|pass| pass.error != error)) {
            tracing::warn!(%error, "the host firewall may block pod traffic; run `shoal doctor` to find the rule");
        }
        *last = Some(Pass { at: Instant::now(), nft_generation, error });
    }

    /// Tries every firewall, and returns the first failure.
    async fn open(&self) -> Result<(), Error> {
        let chains = nftables::base_chains(&self.own_table).await?;
        let (mut outcome, mut handled) = (Ok(()), BTreeSet::new());
        for family in self.rules.families() {
            if let Some(legacy) = Iptables::load(Backend::Legacy, family).await.transpose() {
                outcome = outcome.and(async { legacy?.open(&self.rules).await }.await);
            }
            // If iptables cannot read its table, the table was written with `nft` and is changed with it below.
            if chains.iter().any(|chain| chain.iptables_family() == Some(family))
                && let Ok(Some(iptables)) = Iptables::load(Backend::Nftables, family).await
            {
                outcome = outcome.and(iptables.open(&self.rules).await);
                handled.insert(family);
            }
        }
        let native = chains.iter().filter(|chain| chain.iptables_family().is_none_or(|one| !handled.contains(&one)));
        for table in nftables::tables(native).await? {
            if table.is_firewalld() {
                outcome = outcome.and(firewalld::trust(&table.listing, &self.rules).await);
            }
            outcome = outcome.and(nft::apply(&table.open(&self.rules)).await);
        }
        outcome
    }

    /// Removes all rules of this node. Tries every firewall, and returns the first failure.
    pub async fn close(&self) -> Result<(), Error> {
        let chains = nftables::base_chains(&self.own_table).await?;
        let mut outcome = Ok(());
        for table in nftables::tables(chains.iter()).await? {
            outcome = outcome.and(nft::apply(&table.close(&self.rules)).await);
            if table.is_firewalld() && self.is_enabled {
                outcome = outcome.and(firewalld::distrust(&table.listing, &self.rules).await);
            }
        }
        for family in IpFamily::ALL {
            let has_table = chains.iter().any(|chain| chain.iptables_family() == Some(family));
            for backend in [Backend::Legacy].into_iter().chain(has_table.then_some(Backend::Nftables)) {
                if let Ok(Some(iptables)) = Iptables::load(backend, family).await {
                    outcome = outcome.and(iptables.close(&self.rules).await);
                }
            }
        }
        outcome
    }
}

fn has_legacy_tables() -> bool {
    IpFamily::ALL.into_iter().any(iptables::has_legacy_table)
}
