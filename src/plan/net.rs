//! Addresses and ways: `cidr` which node has which pod addresses, `routes` between nodes, `upstreams` who serves the API for
//! nodes that do not, `services` where services answer and what is behind them, `names`
//! what they are called, `policies` who may reach whom, `ingress` where requests from
//! outside go, `trace` all of it for one packet.

pub mod acme;
pub mod boundary;
pub mod cidr;
pub mod hold;
pub mod ingress;
pub mod ip_address;
pub mod labels;
pub mod names;
pub mod policies;
pub mod proxy_settings;
pub mod services;
pub mod trace;
pub mod tunnels;
pub mod upstreams;

pub use shoal_node::net::{Protocol, dns_service, ranges, routes, wireguard};
