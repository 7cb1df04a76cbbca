//! Addresses and ways: `cidr` which node has which pod addresses, `routes` between nodes, `upstreams` who serves the API for
//! nodes that do not, `services` where services answer and what is behind them, `names`
//! what they are called, `policies` who may reach whom, `ingress` where requests from
//! outside go, `trace` all of it for one packet.

pub mod acme;
pub mod cidr;
pub mod dns_service;
pub mod hold;
pub mod ingress;
pub mod ip_address;
pub mod labels;
pub mod names;
pub mod policies;
pub mod proxy_settings;
pub mod ranges;
pub mod routes;
pub mod services;
pub mod trace;
pub mod upstreams;

/// Transport protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// As Kubernetes spells it.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// IANA's number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }

    /// As nftables and DNS spell it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}
