//! The audit counters, under Kubernetes' names.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use shoal_policy::audit::AuditLevel;
use shoal_registry::audit::AuditLog;

/// Reads the counters of a log at each scrape.
pub struct AuditMetrics(pub AuditLog);

impl fmt::Debug for AuditMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditMetrics")
    }
}

impl Collector for AuditMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Number of audit events that were handed to the sinks";
        let events = encoder.encode_descriptor("apiserver_audit_event", help, None, MetricType::Counter)?;
        ConstCounter::new(self.0.event_count()).encode(events)?;

        let help = "Number of audit events that were dropped, by sink";
        let mut errors = encoder.encode_descriptor("apiserver_audit_error", help, None, MetricType::Counter)?;
        for buffer in self.0.buffers() {
            ConstCounter::new(buffer.dropped().0).encode(errors.encode_family(&[("plugin", buffer.sink)])?)?;
        }

        let help = "Number of requests by the level that the audit policy selected";
        let mut levels = encoder.encode_descriptor("apiserver_audit_level", help, None, MetricType::Counter)?;
        for level in AuditLevel::ALL {
            let count = ConstCounter::new(self.0.request_count(level));
            count.encode(levels.encode_family(&[("level", level.name())])?)?;
        }
        Ok(())
    }
}
