//! The registered instances of DRA drivers, and the health of their devices.
//!
//! A driver has two instances during a rolling update. Calls go to the newest one that listens.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use containerd_client::tonic::Code;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::messages::HealthReport;
use super::plugin::DraPlugin;
use crate::Error;
use crate::csi::GrpcFailure;
use shoal_model::CollectTree as _;

/// How long a call waits for its driver. After a start of the node process, all drivers register again.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a health stream is opened again, as in the kubelet.
const HEALTH_RETRY: Duration = Duration::from_secs(5);
/// How long a health report is valid if the driver does not say, as in the kubelet.
const DEFAULT_HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HEALTH_TIMEOUT: Duration = Duration::from_hours(24 * 365);
/// The devices of one instance whose health is retained.
const MAX_DEVICES: usize = 16_384;
/// The API's limit for the message of a device's health.
const MAX_MESSAGE_BYTES: usize = 1024;
const UNKNOWN: &str = "Unknown";

/// The instances of a node, the newest last.
#[derive(Debug, Default)]
pub struct DraDrivers(watch::Sender<Vec<Instance>>);

#[derive(Debug)]
struct Instance {
    plugin: Arc<DraPlugin>,
    health: HealthTable,
}

/// By pool and device.
#[derive(Debug, Default)]
struct HealthTable(BTreeMap<(String, String), Health>);

#[derive(Debug)]
struct Health {
    status: &'static str,
    message: String,
    expires: Instant,
}

/// Removes an instance when it is dropped.
struct Registration<'a> {
    drivers: &'a DraDrivers,
    plugin: Arc<DraPlugin>,
}

impl DraDrivers {
    /// Registers an instance and tracks the health of its devices, until the future is dropped.
    pub async fn serve(&self, plugin: DraPlugin) {
        let registration = Registration { drivers: self, plugin: Arc::new(plugin) };
        let instance = Instance { plugin: Arc::clone(&registration.plugin), health: HealthTable::default() };
        self.0.send_modify(|instances| instances.push(instance));
        loop {
            let ended = registration.follow_health().await;
            registration.change_health(|table| !std::mem::take(&mut table.0).is_empty());
            match ended {
                Ok(false) | Err(GrpcFailure { code: Code::Unimplemented, .. }) => break,
                Ok(true) => {}
                Err(failure) => {
                    tracing::debug!(driver = registration.plugin.name(), error = failure.text, "health stream ended");
                }
            }
            sleep(HEALTH_RETRY).await;
        }
        std::future::pending::<()>().await;
    }

    /// The names of the registered drivers.
    pub fn names(&self) -> BTreeSet<String> {
        self.0.borrow().iter().map(|instance| instance.plugin.name().to_owned()).collect_tree()
    }

    /// The newest instance of a driver that listens at its socket.
    pub async fn find(&self, name: &str) -> Option<Arc<DraPlugin>> {
        for plugin in self.instances(name) {
            if plugin.is_listening().await {
                return Some(plugin);
            }
        }
        None
    }

    /// Like [`Self::find`], but waits a moment for the driver to register.
    pub async fn get(&self, name: &str) -> Result<Arc<DraPlugin>, Error> {
        let mut changes = self.0.subscribe();
        let is_there = |all: &Vec<Instance>| all.iter().any(|instance| instance.plugin.name() == name);
        let is_registered = timeout(REGISTRATION_TIMEOUT, async { changes.wait_for(is_there).await.is_ok() }).await;
        if is_registered != Ok(true) {
            return Err(Error::System(format!("DRA driver {name} is not registered")));
        }
        let stopped = || Error::System(format!("DRA driver {name} does not accept connections"));
        self.find(name).await.ok_or_else(stopped)
    }

    /// The health of a device as the API spells it, and the driver's message.
    pub fn health(&self, driver: &str, pool: &str, device: &str) -> (&'static str, String) {
        let key = (pool.to_owned(), device.to_owned());
        let all = self.0.borrow();
        let mut instances = all.iter().rev().filter(|instance| instance.plugin.name() == driver);
        let health = instances.find_map(|instance| instance.health.0.get(&key));
        health.map_or((UNKNOWN, String::new()), |health| (health.status, health.message.clone()))
    }

    /// Completes at the first change of a registration or of a device's health after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut changes = self.0.subscribe();
        async move {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn instances(&self, name: &str) -> Vec<Arc<DraPlugin>> {
        let all = self.0.borrow();
        all.iter().rev().map(|instance| &instance.plugin).filter(|plugin| plugin.name() == name).cloned().collect()
    }
}

impl Registration<'_> {
    /// Applies the reports of one health stream. Returns whether the plugin offers the service.
    async fn follow_health(&self) -> Result<bool, GrpcFailure> {
        let Some(stream) = self.plugin.watch_health().await else { return Ok(false) };
        let mut stream = stream?;
        let mut next_expiry = Instant::now() + MAX_HEALTH_TIMEOUT;
        loop {
            let report = match timeout_at(next_expiry, stream.next()).await {
                Ok(Ok(Some(report))) => report,
                Ok(ended) => return ended.map(|_| true),
                Err(_) => HealthReport::default(),
            };
            self.change_health(|table| {
                let is_changed = table.update(report, Instant::now());
                let expiries = table.0.values().map(|health| health.expires);
                next_expiry = expiries.min().unwrap_or_else(|| Instant::now() + MAX_HEALTH_TIMEOUT);
                is_changed
            });
        }
    }

    /// `change` returns whether pods must update their status.
    fn change_health(&self, change: impl FnOnce(&mut HealthTable) -> bool) {
        self.drivers.0.send_if_modified(|instances| {
            let own = instances.iter_mut().find(|instance| Arc::ptr_eq(&instance.plugin, &self.plugin));
            own.is_some_and(|instance| change(&mut instance.health))
        });
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.drivers.0.send_modify(|instances| instances.retain(|other| !Arc::ptr_eq(&other.plugin, &self.plugin)));
    }
}

impl HealthTable {
    /// Adds a report and removes the entries that have expired. Returns whether a status or message has changed.
    fn update(&mut self, report: HealthReport, now: Instant) -> bool {
        let mut is_changed = false;
        for reported in report.devices {
            let Some(key) = reported.device.map(|device| (device.pool, device.name)) else { continue };
            if self.0.len() >= MAX_DEVICES && !self.0.contains_key(&key) {
                continue;
            }
            let status = match reported.health {
                1 => "Healthy",
                2 => "Unhealthy",
                _ => UNKNOWN,
            };
            let seconds = u64::try_from(reported.timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let valid_for = seconds.map_or(DEFAULT_HEALTH_TIMEOUT, Duration::from_secs).min(MAX_HEALTH_TIMEOUT);
            let health = Health { status, message: truncate(reported.message), expires: now + valid_for };
            is_changed |= self.0.get(&key).is_none_or(|old| old.status != status || old.message != health.message);
            self.0.insert(key, health);
        }
        let before = self.0.len();
        self.0.retain(|_, health| health.expires > now);
        is_changed || self.0.len() < before
    }
}

fn truncate(mut message: String) -> String {
    if message.len() > MAX_MESSAGE_BYTES {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES - "...".len()));
        message.push_str("...");
    }
    message
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::path::Path;

    use super::super::messages::{DeviceHealth, DeviceIdentifier};
    use super::*;
    use crate::csi::AnnouncedPlugin;

    fn plugin(name: &str, version: &str, socket: &Path) -> Result<DraPlugin, Error> {
        let (kind, versions) = ("DRAPlugin".to_owned(), vec![version.to_owned()]);
        let announced = AnnouncedPlugin { kind, name: name.into(), socket: socket.into(), versions };
        DraPlugin::new(announced, Duration::from_secs(45))
    }

    #[test]
    fn dra_registration_needs_a_valid_name_and_a_known_version() {
        for (name, version, is_valid) in [
            ("d.io", "v1.DRAPlugin", true),
            ("d.io", "v1beta1.DRAPlugin", true),
            ("d.io", "v1alpha3.Node", false),
            ("../d.io", "v1.DRAPlugin", false),
            ("", "v1.DRAPlugin", false),
        ] {
            assert_eq!(plugin(name, version, Path::new("s")).is_ok(), is_valid, "{name} {version}");
        }
    }

    #[test]
    fn dra_health_expires_and_repeats_are_no_change() {
        let report = |message: &str, timeout_seconds| {
            let device = Some(DeviceIdentifier { pool: "p".into(), name: "a".into() });
            HealthReport { devices: vec![DeviceHealth { device, health: 2, timeout_seconds, message: message.into() }] }
        };
        let (mut table, start) = (HealthTable::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(table.update(report(&"é".repeat(600), i64::MAX), at(0)));
        assert_eq!(table.0.values().map(|health| health.message.len()).collect::<Vec<_>>(), [1023]);
        assert!(table.update(report("hot", 0), at(0)));
        assert!(!table.update(report("hot", -1), at(20)));
        assert!(!table.update(HealthReport::default(), at(49)));
        assert!(table.update(HealthReport::default(), at(50)) && table.0.is_empty());
    }

    #[tokio::test]
    async fn dra_calls_skip_an_instance_that_does_not_listen() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| directory.path().join(name));
        let drivers = DraDrivers::default();
        let _listener = UnixListener::bind(&old).unwrap();
        let mut first = Box::pin(drivers.serve(plugin("d.io", "v1.DRAPlugin", &old).unwrap()));
        let mut second = Box::pin(drivers.serve(plugin("d.io", "v1.DRAPlugin", &new).unwrap()));
        assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending());
        let [newest, oldest]: [Arc<DraPlugin>; 2] = drivers.instances("d.io").try_into().unwrap();
        assert!(Arc::ptr_eq(&drivers.get("d.io").await.unwrap(), &oldest));
        let _listener = UnixListener::bind(&new).unwrap();
        assert!(Arc::ptr_eq(&drivers.get("d.io").await.unwrap(), &newest));
        drop((first, second));
        assert!(drivers.names().is_empty());
    }
}
