//! The entries of a node's Service table: each address and port, and its backends.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::Protocol;
use super::hold::HeldPort;
use shoal_model::Cidr;

/// Whose packets an entry is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Clients {
    /// Those of the cluster's pods and of the node itself. Looked at first.
    Cluster,
    /// Everybody's.
    Any,
}

/// Something that the node answers for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frontend {
    /// To whom.
    pub clients: Clients,
    /// At which address; the unspecified one of a family for each that the node has.
    pub address: IpAddr,
    /// Transport.
    pub protocol: Protocol,
    /// Port.
    pub port: u16,
}

/// Where a front leads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backends {
    /// Addresses and ports, in order; none where nobody serves.
    pub targets: Vec<(IpAddr, u16)>,
    /// Seconds for which a client stays with a target.
    pub sticky: Option<u32>,
    /// Who may come; everybody where it is empty.
    pub sources: Vec<Cidr>,
    /// Without a target: packets vanish, since another node has some. Otherwise the client is told.
    pub silent: bool,
    /// Another service proxy implements the Service. There are no targets, and packets pass unchanged.
    pub is_delegated: bool,
    /// Set if new connections wait while there is no target.
    pub hold: Option<HeldPort>,
    /// How it relates to a listener of the built-in proxy on the same port.
    pub proxy: ProxyRole,
}

/// What the built-in proxy does at a frontend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ProxyRole {
    /// It is treated like any other program of the host.
    #[default]
    None,
    /// It receives the packets untranslated. There are no targets.
    Serves,
    /// The Service receives the packets even if the proxy listens.
    Yields,
}

/// What is new of fronts: where they lead now, `None` where they are gone.
pub type Changed = BTreeMap<Frontend, Option<Arc<Backends>>>;

impl Backends {
    /// Whether new connections wait now.
    pub fn is_held(&self) -> bool {
        self.hold.is_some() && self.targets.is_empty() && !self.silent
    }
}
