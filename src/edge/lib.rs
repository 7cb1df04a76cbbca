//! What pods and clients outside talk to beside the API: `dns` the cluster's names, `ingress` requests for
//! services, `health` what load balancers ask, `passing` what all proxies
//! do, `sockets` ports of both address families. It calls handles and knows no actor.

pub mod dns;
pub mod health;
pub mod ingress;
pub mod passing;
pub mod sockets;
