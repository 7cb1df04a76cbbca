//! The leader's part in the front-proxy CA: it creates the CA, replaces it with the cluster CA, and publishes it.

use std::sync::Arc;

use super::cluster_config::{AUTHORITIES, BUNDLE, ClusterConfig, Entries};
use shoal_api::credentials::front_proxy::reconcile_authorities;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::aggregation::FRONT_PROXY_CA;
use shoal_registry::Registry;

/// Writes only if something has changed. The ServiceAccount controller copies the published certificates to
/// `extension-apiserver-authentication`.
///
/// # Errors
/// If the store cannot be read or written.
pub async fn reconcile(registry: &Arc<Registry>) -> Result<(), Status> {
    let config = ClusterConfig::new(Arc::clone(registry));
    let Some(trusted) = config.read(id::CONFIG_MAPS, AUTHORITIES)? else { return Ok(()) };
    // The first certificate of the bundle is that of the signing CA.
    let signing = trusted.entries.get(BUNDLE).and_then(|bundle| bundle.split_once("-----END"));
    let Some((signing, _)) = signing else { return Ok(()) };
    let Some(bundle) = reconcile_authorities(registry, signing).await? else { return Ok(()) };
    let published = Entries::from([(BUNDLE.to_owned(), bundle)]);
    config.change(id::CONFIG_MAPS, FRONT_PROXY_CA, |_| Ok::<_, Status>(published.clone())).await
}
