//! Runs the engine against the machine's tunnels. The simulator runs this code too.
//!
//! Other nodes act on the published stage, so a stage is published only when it is on disk and in the kernel. No failure
//! removes a route or a rule: it is reported, and the next check retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::inputs::TunnelInputs;
use super::report;
use crate::cluster::neighbours::PlainRoutes;
use shoal_fault::fault;
use shoal_model::{IpRanges, Timestamp};
use shoal_plan::net::tunnels::TunnelReport;
use shoal_plan::net::wireguard::{
    TunnelEngine, TunnelLocal, TunnelMessage, TunnelRecord, TunnelStage, is_rotation_due,
};
use shoal_runtime::Error;
use shoal_runtime::network::wireguard::{DeviceStatus, PrivateKey, StoredTunnel, Tunnels};
use shoal_world::World;

/// The interval at which the device is read and repaired, and the report renewed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a step, for each node, because a step visits all nodes.
const PAUSE_PER_NODE: Duration = Duration::from_micros(50);
/// Maximum number of messages, and of probe replies, between two steps.
const MAX_BATCH: usize = 1024;
/// The time that the route probes get to choose between direct routes and VXLAN, before traffic may use the result.
const PLAIN_PROBE_TIME: Duration = Duration::from_secs(2);
/// The interval at which the nodes that delay a change of stage or key are logged.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The consequence of routes that have never been set, and the remedy.
const HELD: &str = "new pods and Service rules wait until that is fixed or network.encryption is off";

/// The parts of the driver that outlive a restart of its task.
#[derive(Clone)]
pub struct TunnelDriver {
    pub node: String,
    pub cluster_cidr: IpRanges,
    pub pod_cidr: IpRanges,
    /// The UDP port of the device.
    pub port: u16,
    pub tunnels: Arc<dyn Tunnels>,
    pub plain: watch::Sender<PlainRoutes>,
    /// Set once the addresses of the other nodes have been routed.
    pub has_routed: Arc<AtomicBool>,
    pub reports: watch::Sender<TunnelReport>,
    pub world: World,
}

/// The driver's connections to the cluster. A message is paired with the name of the other node.
pub struct DriverChannels {
    pub inputs: watch::Receiver<Arc<TunnelInputs>>,
    pub inbox: mpsc::Receiver<(String, TunnelMessage)>,
    pub outbox: mpsc::Sender<(String, TunnelMessage)>,
    /// The record to publish, or its absence. The outer `None` leaves that of an earlier process.
    pub record: watch::Sender<Option<Option<TunnelRecord>>>,
}

/// The state from turning encryption on until it is off again.
struct Session<'a> {
    driver: &'a TunnelDriver,
    channels: &'a mut DriverChannels,
    engine: TunnelEngine,
    inputs: Arc<TunnelInputs>,
    /// The content of the disk.
    stored: StoredTunnel,
    /// The last successful reading, without its peers.
    device: Option<DeviceStatus>,
    /// Whether the last reading succeeded. If not, the device may still carry traffic, and its peers are left alone.
    is_device_known: bool,
    /// A failure of the device or the routes since the last check began.
    kernel_error: Option<Error>,
    disk_error: Option<Error>,
    /// The origin of the engine's times.
    started: Instant,
    check_at: Instant,
    plain_since: Option<Instant>,
    waiting_since: Option<Instant>,
}

/// Blocks plain text if this node requires encryption. Call it before pods or Service rules can exist.
///
/// A node that needs a tunnel and has no stage, such as a new member, requires encryption at once.
#[fault("skip-guard-at-start", return Ok(PlainRoutes::Requested))]
pub async fn guard_at_start(tunnels: &dyn Tunnels, is_enabled: bool, world: &World) -> Result<PlainRoutes, Error> {
    match tunnels.load().await? {
        Some(stored) if stored.stage == TunnelStage::Require => {}
        None if is_enabled => tunnels.save(&generate(TunnelStage::Require, world)).await?,
        _ => return Ok(PlainRoutes::Requested),
    }
    // The node must start, or it could never learn that encryption was turned off.
    if let Err(error) = tunnels.route(TunnelStage::Require, None).await {
        tracing::error!(%error, "failed to block unencrypted pod traffic; {HELD}");
    }
    Ok(PlainRoutes::Withdrawn)
}

impl TunnelDriver {
    /// Runs until the inputs are closed.
    ///
    /// # Errors
    /// If the stored state cannot be read or created, or the tunnel cannot be removed. Another run continues the work.
    pub async fn run(&self, mut channels: DriverChannels) -> Result<(), Error> {
        loop {
            let Some(stored) = self.tunnels.load().await? else {
                channels.record.send_replace(Some(None));
                self.reports.send_replace(TunnelReport { node: self.node.clone(), ..TunnelReport::default() });
                let Some(stage) = self.wait_until_needed(&mut channels.inputs).await? else { return Ok(()) };
                // These are about the tunnels of an earlier session.
                while channels.inbox.try_recv().is_ok() {}
                // The files come before the device, or a crash could leave a device that no process removes.
                self.tunnels.save(&generate(stage, &self.world)).await?;
                continue;
            };
            if !Session::new(self, &mut channels, stored).run().await {
                return Ok(());
            }
            self.tunnels.remove().await?;
            tracing::info!("pod traffic is no longer encrypted; removed the WireGuard device and key");
        }
    }

    /// Returns the first stage once encryption is on and another node exists; `None` if the inputs are closed.
    ///
    /// A single node has no device, so it needs no WireGuard. It has no plain routes either, and therefore no
    /// connections to preserve: it requires encryption as soon as it has a peer.
    async fn wait_until_needed(
        &self,
        inputs: &mut watch::Receiver<Arc<TunnelInputs>>,
    ) -> Result<Option<TunnelStage>, Error> {
        loop {
            let current = Arc::clone(&inputs.borrow_and_update());
            let is_withdrawn = *self.plain.borrow() == PlainRoutes::Withdrawn;
            if current.is_enabled && current.nodes.iter().any(|node| node.name != self.node) {
                return Ok(Some(if is_withdrawn { TunnelStage::Require } else { TunnelStage::Accept }));
            }
            if current.is_enabled_alone() && !is_withdrawn {
                self.tunnels.block_other_pods().await?;
                // New pods must also wait for the routes of the next tunnel.
                self.has_routed.store(false, Ordering::Relaxed);
                self.plain.send_replace(PlainRoutes::Withdrawn);
            } else if !current.is_enabled && (is_withdrawn || self.tunnels.is_blocked_at_boot().await) {
                self.tunnels.remove().await?;
                self.plain.send_replace(PlainRoutes::Requested);
            }
            if inputs.changed().await.is_err() {
                return Ok(None);
            }
        }
    }
}

impl<'a> Session<'a> {
    fn new(driver: &'a TunnelDriver, channels: &'a mut DriverChannels, stored: StoredTunnel) -> Self {
        let stage = stored.stage.max(TunnelStage::Accept);
        Self {
            engine: TunnelEngine::new(&driver.node, driver.cluster_cidr, driver.pod_cidr, stage),
            driver,
            channels,
            inputs: Arc::default(),
            stored,
            device: None,
            is_device_known: false,
            kernel_error: None,
            disk_error: None,
            started: Instant::now(),
            check_at: Instant::now(),
            plain_since: None,
            waiting_since: None,
        }
    }

    /// Returns true at the stage `Off`, and false if the inputs are closed.
    async fn run(mut self) -> bool {
        let driver = self.driver;
        loop {
            let is_check = self.check_at <= Instant::now();
            if is_check {
                self.check().await;
            }
            self.receive();
            let wait = self.step(is_check).await;
            if self.engine.stage() == TunnelStage::Off {
                return true;
            }
            let wake_at = self.check_at.min(Instant::now() + wait.min(CHECK_INTERVAL));
            sleep(PAUSE_PER_NODE * u32::try_from(self.inputs.nodes.len()).unwrap_or(0)).await;
            tokio::select! {
                biased;
                outcome = self.channels.inputs.changed() => if outcome.is_err() {
                    return false;
                },
                from = driver.tunnels.probe_reply() => self.engine.on_probe_reply(from, self.started.elapsed()),
                Some((from, message)) = self.channels.inbox.recv() => {
                    self.engine.on_message(&from, message, self.started.elapsed());
                }
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Repairs and reads the device, and begins a key rotation if one is due.
    async fn check(&mut self) {
        self.kernel_error = None;
        self.disk_error = None;
        match self.driver.tunnels.ensure_device(&self.stored.key).await {
            Ok(mut device) => {
                if self.device.as_ref().is_some_and(|known| known.instance != device.instance) {
                    tracing::warn!("the WireGuard device was deleted or its process ended; created it again");
                }
                self.engine.set_device(std::mem::take(&mut device.peers));
                self.device = Some(device);
            }
            Err(error) => self.kernel_error = Some(error),
        }
        self.is_device_known = self.kernel_error.is_none();
        let created = Timestamp(0) + Duration::from_secs(self.stored.key_created.min(u32::MAX.into()));
        let is_due =
            is_rotation_due(self.stored.key.public(), created, self.driver.world.clock.now(), self.inputs.key_rotation);
        if is_due && self.inputs.is_enabled && self.stored.next_key.is_none() {
            let next_key = Some(PrivateKey::generate(&*self.driver.world.entropy));
            self.save(StoredTunnel { next_key, ..self.stored.clone() }).await;
        }
        self.check_at = Instant::now() + CHECK_INTERVAL;
    }

    /// Passes everything that has arrived to the engine, so that it does not count a waiting reply as lost.
    #[fault("trust-stale-directory", inputs.is_current => true)]
    fn receive(&mut self) {
        let inputs = Arc::clone(&self.channels.inputs.borrow_and_update());
        if !Arc::ptr_eq(&inputs, &self.inputs) && !inputs.nodes.is_empty() {
            self.engine.set_nodes(inputs.nodes.clone(), inputs.is_current);
        }
        self.inputs = inputs;
        let now = self.started.elapsed();
        for _ in 0..MAX_BATCH {
            let Some(from) = self.driver.tunnels.probe_reply().now_or_never() else { break };
            self.engine.on_probe_reply(from, now);
        }
        for _ in 0..MAX_BATCH {
            let Ok((from, message)) = self.channels.inbox.try_recv() else { break };
            self.engine.on_message(&from, message, now);
        }
    }

    /// Carries out one step of the engine, and returns the time until the next.
    async fn step(&mut self, is_check: bool) -> Duration {
        if self.inputs.nodes.is_empty() {
            self.route().await;
            self.report();
            return CHECK_INTERVAL;
        }
        let local = TunnelLocal {
            is_enabled: self.inputs.is_enabled,
            key: self.stored.key.public(),
            next_key: self.stored.next_key.as_ref().map(PrivateKey::public),
            port: self.driver.port,
            endpoint: self.inputs.endpoint,
            instance: self.device.as_ref().map_or(0, |device| device.instance),
            host_ports: self.inputs.host_ports.clone(),
        };
        let mut actions = self.engine.step(&local, self.started.elapsed());
        if self.engine.stage() == TunnelStage::Off {
            return Duration::ZERO;
        }
        if !self.is_device_known {
            actions.changes.clear();
            actions.messages.clear();
            actions.switch_key = false;
        }
        if let Err(error) = self.driver.tunnels.change_peers(&actions.changes).await {
            self.kernel_error.get_or_insert(error);
        }
        if is_check || actions.routes_changed {
            self.save_stage().await;
            self.route().await;
        }
        for message in actions.messages {
            let _ = self.channels.outbox.try_send(message);
        }
        self.driver.tunnels.send_probes(&actions.probes).await;
        if actions.switch_key && self.disk_error.is_none() {
            self.switch_key().await;
        }
        if is_check || actions.routes_changed {
            self.report();
        }
        self.publish();
        actions.wait
    }

    async fn route(&mut self) {
        let stage = self.engine.stage();
        let routes = (!self.inputs.nodes.is_empty()).then(|| self.engine.routes());
        match self.driver.tunnels.route(stage, routes.as_deref()).await {
            Ok(()) if routes.is_some() => self.driver.has_routed.store(true, Ordering::Relaxed),
            Ok(()) => {}
            Err(error) if stage == TunnelStage::Require => {
                let is_held = !self.driver.has_routed.load(Ordering::Relaxed);
                self.kernel_error = Some(if is_held { Error::System(format!("{error}; {HELD}")) } else { error });
                return;
            }
            // The plain routes must return even so, or encryption could not be turned off.
            Err(error) => self.kernel_error = Some(error),
        }
        self.driver.plain.send_if_modified(|plain| {
            let wanted = match (stage, *plain) {
                (TunnelStage::Require, _) => PlainRoutes::Withdrawn,
                (_, PlainRoutes::Withdrawn) => PlainRoutes::Requested,
                (_, unchanged) => unchanged,
            };
            std::mem::replace(plain, wanted) != wanted
        });
    }

    #[fault("skip-plain-routes", PlainRoutes::Installed => *self.driver.plain.borrow())]
    fn publish(&mut self) {
        let is_installed = *self.driver.plain.borrow() == PlainRoutes::Installed;
        self.plain_since = is_installed.then(|| self.plain_since.unwrap_or_else(Instant::now));
        let stage = self.engine.stage();
        // A broken device or a full disk must not prevent turning encryption off.
        let is_ready = if self.inputs.is_enabled || stage == TunnelStage::Require {
            self.kernel_error.is_none() && self.stored.stage == stage
        } else {
            self.plain_since.is_some_and(|since| since.elapsed() >= PLAIN_PROBE_TIME)
        };
        if is_ready {
            let record = Some(self.engine.record());
            self.channels.record.send_if_modified(|known| std::mem::replace(known, record) != *known);
        }
    }

    fn report(&mut self) {
        let mtu = self.device.as_ref().map_or(0, |device| device.mtu);
        let statuses = self.engine.statuses(self.started.elapsed());
        let report = TunnelReport {
            node: self.driver.node.clone(),
            stage: self.engine.stage(),
            implementation: self.device.as_ref().map_or("", |device| device.implementation.name()).to_owned(),
            port: self.driver.port,
            public_key: self.stored.key.public().to_string(),
            mtu,
            problem: self.kernel_error.as_ref().or(self.disk_error.as_ref()).map(ToString::to_string),
            peers: statuses.into_iter().map(|status| report::describe_peer(status, mtu)).collect(),
        };
        report::log_changes(&self.driver.reports.borrow(), &report);
        self.driver.reports.send_replace(report);
        let nodes = self.engine.waiting_for().join(", ");
        self.waiting_since = (!nodes.is_empty()).then(|| self.waiting_since.unwrap_or_else(Instant::now));
        if self.waiting_since.take_if(|since| since.elapsed() >= WAIT_LOG_INTERVAL).is_some() {
            tracing::warn!(%nodes, "a change of the WireGuard stage or key waits for other nodes; run `shoal doctor` there");
        }
    }

    async fn switch_key(&mut self) {
        let Some(key) = self.stored.next_key.clone() else { return };
        let key_created = unix_seconds(&self.driver.world);
        self.save(StoredTunnel { stage: self.stored.stage, key, next_key: None, key_created }).await;
        if self.stored.next_key.is_none() {
            tracing::info!(key = %self.stored.key.public(), "rotated the WireGuard key");
            // The check gives the key to the device.
            self.check_at = Instant::now();
        }
    }

    async fn save_stage(&mut self) {
        let stage = self.engine.stage();
        if stage != self.stored.stage {
            self.save(StoredTunnel { stage, ..self.stored.clone() }).await;
        }
    }

    async fn save(&mut self, stored: StoredTunnel) {
        match self.driver.tunnels.save(&stored).await {
            Ok(()) => self.stored = stored,
            Err(error) => self.disk_error = Some(error),
        }
    }
}

fn generate(stage: TunnelStage, world: &World) -> StoredTunnel {
    StoredTunnel { stage, key: PrivateKey::generate(&*world.entropy), next_key: None, key_created: unix_seconds(world) }
}

fn unix_seconds(world: &World) -> u64 {
    world.clock.now().since(Timestamp(0)).as_secs()
}
