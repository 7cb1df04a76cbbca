//! The metrics about certificates and their orders.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::inventory::CertificateInventory;
use shoal_model::Timestamp;
use shoal_plan::net::acme::job::reason;
use shoal_view::ObjectCache;

/// The reasons of the counted events, each with its value of the label `result`.
const RESULTS: [(&str, &str); 4] = [
    (reason::ORDER_CREATED, "created"),
    (reason::ISSUED, "issued"),
    (reason::ORDER_FAILED, "failed"),
    (reason::ORDER_DELAYED, "delayed"),
];

/// Counts what this node did as the leader.
#[derive(Clone, Default)]
pub struct OrderCounters(Family<[(&'static str, &'static str); 1], Counter>);

/// Reads the certificates at each scrape. Every voter reports the same values.
pub struct ExpiryMetrics {
    pub inventory: Arc<CertificateInventory>,
    pub cache: Arc<ObjectCache>,
}

impl OrderCounters {
    pub fn register(&self, registry: &mut Registry) {
        // A series that starts at 1 shows no increase.
        RESULTS.iter().for_each(|(_, result)| drop(self.0.get_or_create(&[("result", result)])));
        let help = "ACME orders that this node created, completed, gave up or had to delay as the leader";
        registry.register("shoal_acme_orders", help, self.0.clone());
    }

    /// Counts the step that an event with this reason reports.
    pub fn count(&self, reason: &str) {
        if let Some((_, result)) = RESULTS.iter().find(|(known, _)| *known == reason) {
            self.0.get_or_create(&[("result", result)]).inc();
        }
    }
}

impl Collector for ExpiryMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let served = self.inventory.served(&self.cache.snapshot());
        for (name, help, is_end) in [
            (
                "shoal_ingress_certificate_start_timestamp_seconds",
                "Unix time at which a certificate of the proxy became valid.",
                false,
            ),
            (
                "shoal_ingress_certificate_expiration_timestamp_seconds",
                "Unix time at which a certificate of the proxy expires.",
                true,
            ),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for one in &served {
                let Some(validity) = one.validity else { continue };
                let time = if is_end { validity.not_after } else { validity.not_before };
                let labels = [("namespace", &*one.secret.namespace), ("secret", &*one.secret.name)];
                ConstGauge::new(time.since(Timestamp(0)).as_secs() as i64).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for ExpiryMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ExpiryMetrics")
    }
}
