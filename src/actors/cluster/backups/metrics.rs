//! The record of scheduled backups as metrics. Every replica reports the same values.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::record;
use shoal_model::Timestamp;
use shoal_plan::cluster::backups::{BackupHistory, CONFIG_MAP, REPOSITORY_CONFIG_MAP};
use shoal_store::Store;

const FILE_SERIES: [&str; 4] = [
    "shoal_backup_last_success_timestamp_seconds",
    "shoal_backup_last_failure_timestamp_seconds",
    "shoal_backup_interval_seconds",
    "shoal_backup_failures",
];
const REPOSITORY_SERIES: [&str; 4] = [
    "shoal_volume_backup_last_success_timestamp_seconds",
    "shoal_volume_backup_last_failure_timestamp_seconds",
    "shoal_volume_backup_interval_seconds",
    "shoal_volume_backup_failures",
];

/// Reads the record from the local replica at each scrape.
pub struct BackupMetrics(pub Store);

impl fmt::Debug for BackupMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupMetrics")
    }
}

impl Collector for BackupMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        encode(&mut encoder, FILE_SERIES, "backup", &record::read(&self.0, CONFIG_MAP))?;
        let repository = record::read(&self.0, REPOSITORY_CONFIG_MAP);
        encode(&mut encoder, REPOSITORY_SERIES, "volume backup", &repository)
    }
}

fn encode(encoder: &mut DescriptorEncoder<'_>, names: [&str; 4], noun: &str, history: &BackupHistory) -> fmt::Result {
    let [success, failure, interval, failures] = names;
    let seconds = |time: Option<&String>| {
        time.and_then(|time| Timestamp::parse(time)).map_or(0, |time| time.since(Timestamp(0)).as_secs())
    };
    for (name, help, value) in [
        (
            success,
            format!("Unix time of the newest scheduled {noun}; 0 if there is none"),
            seconds(history.newest().map(|file| &file.time)),
        ),
        (
            failure,
            format!("Unix time of the last failed scheduled {noun}; 0 if none has failed"),
            seconds(history.last_failure.as_ref().map(|failure| &failure.time)),
        ),
        (
            interval,
            format!("Interval of scheduled {noun}s; 0 if they are off"),
            history.schedule.as_ref().map_or(0, |schedule| schedule.every_seconds),
        ),
    ] {
        let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        gauge.encode(encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?)?;
    }
    let help = format!("Failed attempts to write a scheduled {noun}, in the whole cluster");
    ConstCounter::new(history.failures_total).encode(encoder.encode_descriptor(
        failures,
        &help,
        None,
        MetricType::Counter,
    )?)
}
