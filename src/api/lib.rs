//! The HTTP server of the Kubernetes API. It knows no actor, and leaves the verbs on resources to `shoal_registry`.
//!
//! Each module uses only those listed before it: `request`, `codec`, `credentials`, `client`, `filters`, `handlers`,
//! `server`. `gateway` and `metrics` are leaves. `dashboard` sits between the server's listeners and its `Service`.

pub mod audit;
pub mod auth_webhooks;
pub mod client;
pub mod codec;
pub mod collector;
pub mod credentials;
pub mod dashboard;
mod filters;
pub mod fuzz;
pub mod gateway;
pub mod handlers;
pub mod kubelet;
pub mod metrics;
pub mod otlp;
pub mod request;
pub mod server;
mod webhook_kubeconfig;
mod webhook_transport;

pub use handlers::streaming::spdy::read_to_end as read_spdy;
