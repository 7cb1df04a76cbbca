//! Assembles the kubelet port, and the mesh calls that replicas serve for the ports of other nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::ClusterServices;
use crate::cluster::commands::kubelet::{KubeletCertificateCalls, KubeletClient, KubeletReviewCalls};
use crate::kubelet::ReplicaReviews;
use crate::kubelet::certificate::{CertificateSeries, ServingRenewal};
use crate::kubelet::issuer::KubeletIssuer;
use crate::node::Core;
use crate::node::boot::membership::lifetimes;
use crate::node::boot::mesh_stack::MeshStack;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_api::kubelet::access::{KubeletAccess, KubeletReviewer};
use shoal_api::kubelet::cache::CachedAccess;
use shoal_api::kubelet::pages::KubeletPages;
use shoal_mesh::identity::{Identity, KubeletCertificate};
use shoal_mesh::router::Protocol as _;
use shoal_registry::authz;

impl ClusterServices<'_> {
    /// The child `kubelet-port`; `None` if the port is not bound.
    pub(super) fn kubelet(&self, core: &Core, body: &MeshStack, identity: &Arc<Mutex<Identity>>) -> Option<Child> {
        let issuer = Arc::new(KubeletIssuer {
            identity: identity.clone(),
            mesh: body.mesh.clone(),
            cache: core.cache.clone(),
            settings: self.settings.live(),
            api_names: self.place.api_names.clone(),
            ranges: [self.place.service_cidr, self.place.cluster_cidr],
            lifetimes: lifetimes(self.settings),
            clock: self.world.clock.clone(),
        });
        let client = KubeletClient { store: core.registry.store().clone(), mesh: body.mesh.clone() };
        let access: Box<dyn KubeletAccess> = if client.store.is_worker() {
            Box::new(client.clone())
        } else {
            let reviewer = KubeletReviewer::new(&core.service, authz::standard(core.cache.clone()), body.live.clone());
            let reviews = ReplicaReviews { node: self.settings.name.clone(), reviewer: Arc::new(reviewer) };
            let exports = body.mesh.exports();
            exports.serve::<KubeletReviewCalls>(KubeletReviewCalls::ACTOR, Arc::new(reviews.clone()));
            exports.serve::<KubeletCertificateCalls>(KubeletCertificateCalls::ACTOR, issuer.clone());
            Box::new(reviews)
        };
        let renewal = Arc::new(ServingRenewal {
            certificate: KubeletCertificate::new(body.live.clone()),
            live: body.live.clone(),
            issuer,
            client,
            addresses: self.place.addresses.clone(),
            failures: AtomicU64::new(0),
        });
        let series = CertificateSeries(renewal.clone());
        core.node_metrics.extend(|registry| registry.register_collector(Box::new(series)));
        let listener = body.kubelet.clone()?;
        let access = Box::new(CachedAccess::new(access));
        let pages = KubeletPages::new(core.local_gateway.clone(), access, body.live.clone(), self.world.clock.clone());
        let pages = Arc::new(pages);
        Some(Task::child("kubelet-port", move || {
            let (listener, renewal, pages) = (listener.clone(), renewal.clone(), pages.clone());
            async move {
                let tls = Arc::new(renewal.certificate.server_config()?);
                let never = tokio::select! {
                    biased;
                    never = renewal.run() => never,
                    never = listener.serve(tls, pages) => never,
                };
                match never {}
            }
        }))
    }
}
