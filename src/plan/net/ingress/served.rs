//! The Ingresses that the built-in proxy serves, and their claims to hosts.

use std::sync::Arc;

use super::annotations::RouteOptions;
use super::backend::BackendRef;
use super::class::{ClassDefaults, ServedClasses};
use super::parsed::{ParsedHost, ParsedIngress};
use crate::Snapshot;
use shoal_kube::object::Object;
use shoal_kube::resource::id;

/// An Ingress of a served class.
#[derive(Debug)]
pub struct ServedIngress {
    pub parsed: Arc<ParsedIngress>,
    pub defaults: ClassDefaults,
}

/// One host of a served Ingress.
#[derive(Debug, Clone, Copy)]
pub struct HostClaim<'a> {
    pub ingress: &'a ParsedIngress,
    pub host: &'a ParsedHost,
    pub defaults: ClassDefaults,
}

impl ServedIngress {
    /// `None` if the Ingress belongs to another controller or cannot be decoded.
    pub fn of(object: &Object, classes: &ServedClasses) -> Option<Self> {
        let parsed = ParsedIngress::of(object)?;
        Some(Self { defaults: classes.defaults(parsed.class.as_deref())?, parsed })
    }

    /// All served Ingresses, in key order.
    pub fn all(snapshot: &Snapshot) -> Vec<Self> {
        let classes = ServedClasses::of(snapshot);
        snapshot.list(id::INGRESSES, None).filter_map(|object| Self::of(object, &classes)).collect()
    }

    /// Its claims, sorted by host.
    pub fn claims(&self) -> impl Iterator<Item = HostClaim<'_>> {
        self.parsed.hosts.iter().map(|host| HostClaim { ingress: &self.parsed, host, defaults: self.defaults })
    }

    /// Its claim to one host.
    pub fn claim(&self, host: &str) -> Option<HostClaim<'_>> {
        Some(HostClaim { ingress: &self.parsed, host: self.parsed.host(host)?, defaults: self.defaults })
    }
}

impl<'a> HostClaim<'a> {
    /// The namespace of the Ingress.
    pub fn namespace(&self) -> &'a str {
        &self.ingress.key.namespace
    }

    /// The annotations of the Ingress.
    pub fn options(&self) -> &'a RouteOptions {
        &self.ingress.options
    }

    /// The API's Service, if the Ingress requests this host for the dashboard.
    pub fn dashboard(&self) -> Option<&'a BackendRef> {
        let is_eligible = self.ingress.may_publish_dashboard && self.host.is_exact();
        is_eligible.then(|| self.host.paths.iter().map(|(_, backend)| backend).find(|backend| backend.is_api))?
    }
}

/// Sorts claims by host, and those of one host by the age of their Ingresses.
pub fn sort_claims<'a>(claims: impl Iterator<Item = HostClaim<'a>>) -> Vec<HostClaim<'a>> {
    let mut claims: Vec<_> = claims.collect();
    claims.sort_unstable_by_key(|claim| (&*claim.host.name, claim.ingress.created, &claim.ingress.key));
    claims
}

/// Splits sorted claims into those of each host.
pub fn by_host<'c, 'a>(claims: &'c [HostClaim<'a>]) -> impl Iterator<Item = (&'a str, &'c [HostClaim<'a>])> {
    let groups = claims.chunk_by(|left, right| left.host.name == right.host.name);
    groups.filter_map(|group| Some((&*group.first()?.host.name, group)))
}
