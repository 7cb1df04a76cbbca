//! The name of the cluster DNS Service.

use shoal_kube::resource::id;
use shoal_model::ObjectKey;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "kube-dns";

/// The service's key.
pub fn key() -> ObjectKey {
    ObjectKey::new(id::SERVICES, NAMESPACE, NAME)
}
