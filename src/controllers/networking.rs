//! Controllers of `networking.k8s.io`.

pub mod boundary;
pub mod gateway;
pub mod ingress_class;
pub mod ingress_status;
mod ingress_warnings;
pub mod proxy_defaults;
pub mod service_cidr;
pub mod service_warnings;
