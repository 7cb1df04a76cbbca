//! Keeps the serving certificate of the kubelet port current, and exports the lifetimes of the node's certificates.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::time::Instant;

use super::issuer::{KubeletIssuer, MAX_ADDRESSES};
use crate::cluster::commands::kubelet::{KubeletClient, ServingRequest};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_mesh::identity::{Credential, KubeletCertificate, LiveIdentity, request};
use shoal_model::ObjectKey;
use shoal_view::Stored as _;
use shoal_world::tick;

/// The interval of the check, which sends no message while the certificate is current.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failure doubles up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);
/// How soon the node repeats a request for addresses that the signer left out. A stale Node may have held them.
const INCOMPLETE_RETRY: Duration = Duration::from_mins(10);

/// The renewal of one node's certificate.
pub struct ServingRenewal {
    pub certificate: Arc<KubeletCertificate>,
    pub live: LiveIdentity,
    pub issuer: Arc<KubeletIssuer>,
    pub client: KubeletClient,
    /// The addresses that the node registers with.
    pub addresses: Vec<IpAddr>,
    pub failures: AtomicU64,
}

impl ServingRenewal {
    pub async fn run(&self) -> Infallible {
        let mut last: Option<(Vec<IpAddr>, Instant)> = None;
        let mut pause = CHECK_INTERVAL;
        let key = ObjectKey::new(id::NODES, "", &self.live.name().0);
        let (mut wanted, mut read_at) = (self.wanted_addresses(None), None);
        loop {
            let record = self.client.store.get(&key);
            let revision = record.as_ref().map(|record| record.modified);
            if std::mem::replace(&mut read_at, revision) != revision {
                wanted = self.wanted_addresses(record.map(|record| record.object()).as_ref());
            }
            let has_addresses = last.as_ref().is_some_and(|(requested, at)| {
                *requested == wanted && (at.elapsed() < INCOMPLETE_RETRY || self.missing(&wanted).is_empty())
            });
            let is_fresh = self.certificate.is_fresh(self.issuer.lifetimes.renew_fraction, self.issuer.clock.now());
            if !has_addresses || !is_fresh {
                match self.renew(&wanted).await {
                    Ok(()) => {
                        last = Some((wanted.clone(), Instant::now()));
                        pause = CHECK_INTERVAL;
                    }
                    Err(error) => {
                        if pause == CHECK_INTERVAL {
                            tracing::warn!(error, "failed to obtain the kubelet serving certificate; retrying");
                        }
                        self.failures.fetch_add(1, Ordering::Relaxed);
                        pause = MAX_RETRY_PAUSE.min(pause * 2);
                    }
                }
            }
            tick::sleep(pause).await;
        }
    }

    async fn renew(&self, addresses: &[IpAddr]) -> Result<(), String> {
        let (key_pem, csr_pem) = request().map_err(|error| error.to_string())?;
        let request = ServingRequest { csr_pem, addresses: addresses.to_vec() };
        let certificate_pem = match self.issuer.sign(self.live.name(), &request) {
            Some(signed) => signed?,
            None => self.client.request_certificate(request).await?,
        };
        let before = self.certificate.expiry().map(|_| self.missing(addresses));
        self.certificate.install(&Credential { certificate_pem, key_pem }).map_err(|error| error.to_string())?;
        let missing = self.missing(addresses);
        if !missing.is_empty() && before.as_ref() != Some(&missing) {
            let addresses = format!("{missing:?}");
            tracing::warn!(addresses, "the kubelet serving certificate omits addresses of the API or of another node");
        }
        Ok(())
    }

    /// The node's own addresses, then those that a cloud controller has put into its Node.
    fn wanted_addresses(&self, object: Option<&Object>) -> Vec<IpAddr> {
        let node = object.and_then(|object| object.view::<Node>().ok());
        let listed = node.iter().flat_map(|node| &node.status).flat_map(|status| status.addresses.iter().flatten());
        let all = self.addresses.iter().copied().chain(listed.filter_map(|one| one.address.parse().ok()));
        let mut seen = BTreeSet::new();
        all.filter(|address| seen.insert(*address)).take(MAX_ADDRESSES).collect()
    }

    fn missing(&self, wanted: &[IpAddr]) -> Vec<IpAddr> {
        let certified = self.certificate.addresses();
        wanted.iter().copied().filter(|address| !certified.contains(address)).collect()
    }
}

/// The kubelet's series about certificates.
pub struct CertificateSeries(pub Arc<ServingRenewal>);

impl fmt::Debug for CertificateSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertificateSeries")
    }
}

impl Collector for CertificateSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let now = self.0.issuer.clock.now();
        let series = [
            (
                "kubelet_certificate_manager_client_ttl_seconds",
                "Time until the node certificate expires in seconds.",
                Some(self.0.live.certificate().not_after.since(now).as_secs()),
            ),
            (
                "kubelet_certificate_manager_server_ttl_seconds",
                "Time until the serving certificate of the kubelet port expires in seconds.",
                self.0.certificate.expiry().map(|expiry| expiry.since(now).as_secs()),
            ),
            // The encoder would add `_total` to the name of a counter.
            (
                "kubelet_server_expiration_renew_errors",
                "Number of failed requests for the serving certificate of the kubelet port.",
                Some(self.0.failures.load(Ordering::Relaxed)),
            ),
        ];
        for (name, help, value) in series {
            if let Some(value) = value {
                ConstGauge::new(value as f64).encode(encoder.encode_descriptor(
                    name,
                    help,
                    None,
                    MetricType::Gauge,
                )?)?;
            }
        }
        Ok(())
    }
}
