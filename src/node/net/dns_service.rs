//! The name of the cluster DNS Service.

use super::services::SERVICES;
use shoal_model::ObjectKey;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "kube-dns";

/// The service's key.
pub fn key() -> ObjectKey {
    ObjectKey::new(SERVICES, NAMESPACE, NAME)
}
