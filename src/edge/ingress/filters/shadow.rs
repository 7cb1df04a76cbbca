//! Sends copies of requests to further backends. A mirror never delays a response.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use tokio::time::timeout;

use crate::ingress::IngressProxy;
use crate::ingress::body::ForwardedBody;
use crate::ingress::exchange::Exchange;
use shoal_route::backend::{RouteBackend, RouteOwner, spread};
use shoal_route::filter::ShadowBackend;

/// A request with a larger body, or one of unknown length, is not mirrored.
const MAX_BODY_BYTES: u64 = 256 << 10;
/// For receiving the body from the client, and for the mirror's response.
const TIMEOUT: Duration = Duration::from_secs(30);

impl IngressProxy {
    /// Starts the copies. It fails only if the client does not deliver the body.
    pub(super) async fn mirror(
        self: &Arc<Self>,
        mirrors: &[&Arc<ShadowBackend>],
        owner: &RouteOwner,
        exchange: &mut Exchange,
    ) -> Result<(), StatusCode> {
        let is_chosen = |mirror: &&&Arc<ShadowBackend>| {
            spread(self.next_turn(), mirror.denominator.into()) < mirror.numerator.into()
        };
        let with_permit = |mirror: &&Arc<ShadowBackend>| {
            Some((Arc::clone(mirror), Arc::clone(&self.mirrors).try_acquire_owned().ok()?))
        };
        let chosen: Vec<_> = mirrors.iter().filter(is_chosen).filter_map(with_permit).collect();
        let size = exchange.body.size_hint().exact().or(exchange.body.is_end_stream().then_some(0));
        if chosen.is_empty() || size.is_none_or(|size| size > MAX_BODY_BYTES) || exchange.body.is_too_large() {
            return Ok(());
        }
        let collected =
            timeout(TIMEOUT, (&mut exchange.body).collect()).await.map_err(|_| StatusCode::REQUEST_TIMEOUT)?;
        let bytes = collected.map_err(|_| StatusCode::BAD_REQUEST)?.to_bytes();
        exchange.body = ForwardedBody::buffered(bytes.clone());
        for (mirror, permit) in chosen {
            let mut copy = exchange.copy(exchange.head.clone(), ForwardedBody::buffered(bytes.clone()));
            let proxy = Arc::clone(self);
            let owner = Arc::new(owner.namespace_only());
            shoal_world::task::spawn_bounded(timeout(TIMEOUT, async move {
                let backend =
                    RouteBackend { tls: mirror.tls.clone(), ..RouteBackend::new(mirror.target.clone(), owner) };
                drop(proxy.forward(None, &backend, &mut copy).await);
                drop(permit);
            }));
        }
        Ok(())
    }
}
