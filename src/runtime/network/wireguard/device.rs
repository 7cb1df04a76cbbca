//! Creates, adopts and repairs the WireGuard device.
//!
//! The last step of a creation writes a random instance ID into the link's alias. A device without one is incomplete,
//! and is replaced like one that is down or whose process does not respond.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use rand::Rng as _;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::{Handle, LinkUnspec, LinkWireguard};
use shoal_node::net::wireguard::{DevicePeer, PeerChange};
use shoal_world::entropy::{Entropy as _, SystemEntropy};

use super::control::{DeviceDump, DeviceUpdate, Implementation};
use super::key::PrivateKey;
use super::userspace::UserspaceProcess;
use super::{kernel, support, uapi};
use crate::Error;
use crate::network::{link, routes};

const ALIAS_PREFIX: &str = "shoal-wireguard-";
/// Limits the waits for a socket to be closed or opened.
const POLL_ATTEMPTS: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A working device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceStatus {
    pub implementation: Implementation,
    /// Changes when the device is created again, but not when the node process restarts.
    pub instance: u64,
    pub mtu: u32,
    pub peers: Vec<DevicePeer>,
}

/// A node's device, which need not exist. All state is in the kernel and the run directory.
pub(super) struct TunnelDevice {
    host: Handle,
    name: String,
    process: UserspaceProcess,
}

struct RunningDevice {
    implementation: Implementation,
    instance: u64,
    mtu: u32,
    dump: DeviceDump,
}

impl TunnelDevice {
    pub fn new(host: Handle, bridge: &str, run: &Path) -> Self {
        let name = routes::wireguard_name(bridge);
        Self { host, process: UserspaceProcess::new(run, &name), name }
    }

    /// Changes nothing if the device works and has this key and port. `cgroup` is that of a new `wireguard-go`.
    pub async fn ensure(&self, key: &PrivateKey, port: u16, cgroup: &Path) -> Result<DeviceStatus, Error> {
        let RunningDevice { implementation, instance, mtu, dump } = match self.adopt().await? {
            Some(device) => device,
            None => self.create(port, cgroup).await?,
        };
        if dump.secret != key.secret() {
            self.write(implementation, DeviceUpdate::Secret(key.secret())).await?;
        }
        if dump.port != port {
            // `wireguard-go` would close its working socket before it fails to open the new one.
            if dump.port != 0 && !dump.peers.is_empty() && support::is_port_taken(port) {
                return Err(Error::System(support::port_conflict(port)));
            }
            self.write(implementation, DeviceUpdate::Port(port)).await?;
        }
        Ok(DeviceStatus { implementation, instance, mtu, peers: dump.peers })
    }

    pub async fn change_peers(&self, changes: &[PeerChange]) -> Result<(), Error> {
        let (implementation, _) = self.require().await?;
        self.write(implementation, DeviceUpdate::Peers(changes)).await
    }

    /// Leaves a link of another kind alone.
    pub async fn remove(&self) -> Result<(), Error> {
        let stopped = self.process.stop().await.map_err(|error| self.failure("stop", &error));
        let found = link::find(&self.host, &self.name).await?;
        if found.is_some_and(|found| support::implementation_of(&self.name, &found).is_ok()) {
            link::remove(&self.host, &self.name).await?;
        }
        stopped
    }

    /// Returns `None` if the device must be created again.
    async fn adopt(&self) -> Result<Option<RunningDevice>, Error> {
        let Some((implementation, found)) = self.find().await? else { return Ok(None) };
        let Some(instance) = instance_of(&found).filter(|_| found.header.flags.contains(LinkFlags::Up)) else {
            tracing::warn!(device = %self.name, "the WireGuard device is down or incomplete; replacing it");
            return Ok(None);
        };
        // The first attempt also times out if this process or the whole machine was paused.
        let dump = match self.read(implementation).await {
            Err(_) => self.read(implementation).await,
            dump => dump,
        };
        match dump {
            Ok(dump) => Ok(Some(RunningDevice { implementation, instance, mtu: link::mtu(&found), dump })),
            Err(error) if implementation == Implementation::Userspace && is_process_lost(&error) => {
                tracing::warn!(device = %self.name, %error, "wireguard-go does not respond; replacing it");
                Ok(None)
            }
            Err(error) => Err(self.failure("read", &error)),
        }
    }

    async fn create(&self, port: u16, cgroup: &Path) -> Result<RunningDevice, Error> {
        let program = support::choose_program().await.map_err(Error::System)?;
        let had_process = self.process.has_files();
        self.remove().await?;
        // A killed process keeps its port for a moment.
        for _ in 0..POLL_ATTEMPTS {
            if !had_process || !support::is_port_taken(port) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Some(program) = program {
            self.process.start(&program, Some(cgroup)).await.map_err(|error| {
                let command = format!("{} --foreground wg-test", program.display());
                Error::System(format!("failed to start wireguard-go: {error}; run `{command}` to see its messages"))
            })?;
        } else {
            let created = self.host.link().add(LinkWireguard::new(&self.name).build()).execute().await;
            created.map_err(|error| link::failed("create WireGuard device", &self.name, &error))?;
        }
        let (implementation, found) = self.require().await?;
        self.set_link(LinkUnspec::new_with_index(found.header.index).up().build()).await?;
        let dump = self.wait_for_socket(implementation).await.map_err(|error| self.failure("bring up", &error))?;
        // 53 bits, so that programs that read JSON numbers as floating point keep the value.
        let instance = SystemEntropy::new().fork().next_u64() >> 11;
        let alias = format!("{ALIAS_PREFIX}{instance}");
        self.set_link(LinkUnspec::new_with_index(found.header.index).alias(alias).build()).await?;
        tracing::info!(device = %self.name, %implementation, "created the WireGuard device");
        Ok(RunningDevice { implementation, instance, mtu: link::mtu(&found), dump })
    }

    /// A device binds a random port when it comes up. Before that, it would accept a port that is in use.
    async fn wait_for_socket(&self, implementation: Implementation) -> io::Result<DeviceDump> {
        for _ in 0..POLL_ATTEMPTS {
            let dump = self.read(implementation).await?;
            if dump.port != 0 {
                return Ok(dump);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(ErrorKind::TimedOut.into())
    }

    async fn read(&self, implementation: Implementation) -> io::Result<DeviceDump> {
        match implementation {
            Implementation::Kernel => kernel::read(&self.name).await,
            Implementation::Userspace => uapi::read(&self.process.socket).await,
        }
    }

    async fn write(&self, implementation: Implementation, update: DeviceUpdate<'_>) -> Result<(), Error> {
        let written = match implementation {
            Implementation::Kernel => kernel::write(&self.name, update).await,
            Implementation::Userspace => uapi::write(&self.process.socket, update).await,
        };
        written.map_err(|error| match (update, error.kind()) {
            (DeviceUpdate::Port(port), ErrorKind::AddrInUse) => Error::System(support::port_conflict(port)),
            _ => self.failure("configure", &error),
        })
    }

    async fn find(&self) -> Result<Option<(Implementation, LinkMessage)>, Error> {
        let Some(found) = link::find(&self.host, &self.name).await? else { return Ok(None) };
        Ok(Some((support::implementation_of(&self.name, &found).map_err(Error::System)?, found)))
    }

    async fn require(&self) -> Result<(Implementation, LinkMessage), Error> {
        self.find().await?.ok_or_else(|| Error::NotFound(format!("WireGuard device {}", self.name)))
    }

    async fn set_link(&self, change: LinkMessage) -> Result<(), Error> {
        self.host.link().set(change).execute().await.map_err(|error| link::failed("bring up", &self.name, &error))
    }

    fn failure(&self, action: &str, error: &io::Error) -> Error {
        Error::System(format!("failed to {action} WireGuard device {}: {error}", self.name))
    }
}

fn instance_of(device: &LinkMessage) -> Option<u64> {
    device.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfAlias(alias) => alias.trim_end_matches('\0').strip_prefix(ALIAS_PREFIX)?.parse().ok(),
        _ => None,
    })
}

/// Excludes failures of the node process, such as a lack of file descriptors, which must not end working tunnels.
fn is_process_lost(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, TimedOut, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset | NotFound | TimedOut | UnexpectedEof)
}
