//! Tests of real devices in their own namespaces. They use the kernel's WireGuard if it exists, as a node does.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use shoal_model::{Cidr, IpFamily};
use shoal_node::net::wireguard::{PeerChange, PeerUpdate, TunnelProbe};

use super::device::TunnelDevice;
use super::probe::TunnelProber;
use super::userspace::UserspaceProcess;
use super::{DeviceStatus, PrivateKey, check_support};
use crate::network::link;
use crate::{Error, cgroup};

const PORT: u16 = 51843;

/// A network namespace with the bridge name `test`.
struct Host {
    namespace: File,
    run: tempfile::TempDir,
    key: PrivateKey,
}

impl Host {
    fn new(id: u8) -> Self {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let namespace = File::open("/proc/thread-self/ns/net").unwrap();
        Self { namespace, run: tempfile::tempdir().unwrap(), key: PrivateKey::from_bytes([id; 32]) }
    }

    /// Enters the namespace. Each call returns a new value, like a restart of the node process.
    fn device(&self) -> TunnelDevice {
        setns(&self.namespace, CloneFlags::CLONE_NEWNET).unwrap();
        TunnelDevice::new(link::connect().unwrap(), "test", self.run.path())
    }

    async fn ensure(&self) -> Result<DeviceStatus, Error> {
        self.device().ensure(&self.key, PORT, &self.cgroup()).await
    }

    fn cgroup(&self) -> PathBuf {
        format!("/shoal-test{}", self.run.path().file_name().unwrap().display()).into()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = cgroup::remove(&self.cgroup());
    }
}

/// Runs a test on a thread that has its own `/var/run`.
fn isolate<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        shell("mount --make-rslave /; mount -t tmpfs test /var/run");
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test());
    });
    thread.join().unwrap();
}

fn shell(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

fn peer(id: u8) -> PeerUpdate {
    let ranges = [format!("10.0.{id}.0/24"), format!("fd00:{id}::/64")];
    let allowed_ips = ranges.iter().map(|range| range.parse().unwrap()).collect();
    PeerUpdate { key: PrivateKey::from_bytes([id; 32]).public(), allowed_ips, ..PeerUpdate::default() }
}

#[test]
fn probes_cross_between_devices_of_the_same_name() {
    isolate(|| async {
        let hosts = [Host::new(1), Host::new(2)];
        let first = format!("/proc/{}/fd/{}", std::process::id(), hosts[0].namespace.as_raw_fd());
        shell(&format!("ip link add eth2 type veth peer name eth1 netns {first}"));
        for (id, host) in (1..=2).zip(&hosts) {
            host.ensure().await.unwrap();
            shell(&format!(
                "ip link set lo up; ip link set eth{id} up; ip address add 192.0.2.{id}/24 dev eth{id}
                 ip address add 10.0.{id}.0/16 dev test.wg; ip address add fd00:{id}::1/16 dev test.wg nodad"
            ));
            let endpoint = (id == 2).then(|| ([192, 0, 2, 1], PORT).into());
            host.device().change_peers(&[PeerChange::Set(PeerUpdate { endpoint, ..peer(3 - id) })]).await.unwrap();
        }
        for addresses in [["10.0.2.0", "10.0.1.0"], ["fd00:2::1", "fd00:1::1"]] {
            let [source, target] = addresses.map(|address| address.parse::<std::net::IpAddr>().unwrap());
            let prober = TunnelProber::open("test.wg".into(), IpFamily::of(source)).unwrap();
            prober.send(&[TunnelProbe { source, target }]);
            assert_eq!(tokio::time::timeout(Duration::from_secs(60), prober.receive()).await.unwrap(), target);
        }
        hosts[1].device().remove().await.unwrap();
        let learned = hosts[0].ensure().await.unwrap().peers.remove(0);
        assert_eq!(learned.endpoint, Some(([192, 0, 2, 2], PORT).into()));
        assert!(learned.last_handshake.is_some() && learned.received_bytes > 0 && learned.sent_bytes > 0);
    });
}

#[test]
fn peer_changes_apply_in_order_and_survive_a_new_key() {
    isolate(|| async {
        let mut host = Host::new(0);
        let instance = host.ensure().await.unwrap().instance;
        let ranges: Vec<Cidr> = (1..3000).map(|node| format!("fd01:{node:x}::/64").parse().unwrap()).collect();
        let relay = PeerUpdate { keepalive_seconds: 25, replaces_allowed_ips: true, allowed_ips: ranges, ..peer(1) };
        let mut changes: Vec<_> = (1..=150).map(peer).map(PeerChange::Set).collect();
        changes.extend([2, 3, 200].map(|id| PeerChange::Remove(peer(id).key)));
        changes.extend([peer(3), relay.clone()].map(PeerChange::Set));
        host.device().change_peers(&changes).await.unwrap();

        host.key = PrivateKey::from_bytes([255; 32]);
        host.ensure().await.unwrap();
        shell(&format!("test $(wg show test.wg public-key) = {}", host.key.public()));
        let status = host.ensure().await.unwrap();
        assert_eq!((status.instance, status.peers.len()), (instance, 149));
        let found = status.peers.iter().find(|found| found.key == relay.key).unwrap();
        assert_eq!((found.keepalive_seconds, found.last_handshake), (25, None));
        assert_eq!(found.allowed_ips, relay.allowed_ips);
    });
}

#[test]
fn broken_device_is_replaced() {
    isolate(|| async {
        let host = Host::new(1);
        let process = UserspaceProcess::new(host.run.path(), "test.wg");
        let mut status = host.ensure().await.unwrap();
        let mut faults = vec!["ip link delete test.wg", "ip link set test.wg down", "ip link set test.wg alias other"];
        if status.implementation == super::Implementation::Userspace {
            assert_eq!(nix::unistd::getsid(process.pid()).ok(), process.pid());
            faults.extend(["rm wg.sock", "SIGKILL", "SIGSTOP"]);
        }
        for fault in faults {
            match fault.parse::<Signal>() {
                Ok(signal) => {
                    let pid = process.pid().unwrap();
                    kill(pid, signal).unwrap();
                    let _ = nix::sys::wait::waitpid(pid, Some(nix::sys::wait::WaitPidFlag::WUNTRACED));
                }
                Err(_) => shell(&format!("cd {}; {fault}", host.run.path().display())),
            }
            let replaced = host.ensure().await.expect(fault);
            assert_ne!(replaced.instance, status.instance, "{fault}");
            status = replaced;
        }
        host.device().remove().await.unwrap();
        shell("! ip link show test.wg 2>/dev/null && test ! -L /var/run/wireguard/test.wg.sock");
        assert_eq!(fs::read_dir(host.run.path()).unwrap().count(), 0);
    });
}

#[test]
fn conflicts_name_the_setting_to_change() {
    isolate(|| async {
        let host = Host::new(1);
        let implementation = check_support("test", PORT).await.unwrap();
        shell("ip link add test.wg type bridge");
        assert!(check_support("test", PORT).await.unwrap_err().contains("network.bridge"));
        assert!(host.ensure().await.unwrap_err().to_string().contains("network.bridge"));
        host.device().remove().await.unwrap();
        shell("ip link delete test.wg");

        let other = UdpSocket::bind(("0.0.0.0", PORT)).unwrap();
        assert!(check_support("test", PORT).await.unwrap_err().contains("network.wireguard_port"));
        assert!(host.ensure().await.unwrap_err().to_string().contains("network.wireguard_port"));
        drop(other);
        host.ensure().await.unwrap();
        assert!(UdpSocket::bind(("0.0.0.0", PORT)).is_err());
        assert_eq!(check_support("test", PORT).await, Ok(implementation));
    });
}
