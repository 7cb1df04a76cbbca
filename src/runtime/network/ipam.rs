//! Which pod has which address, user ids and host ports: kept as a file beside the pod's pins, read again after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_model::CollectTree as _;
use shoal_node::net::boundary::AttachedPod;
use shoal_node::net::routes::{Mac, mac};

use super::{HostPort, IpFamily, IpRanges, PodAttachment, Protocol};
use crate::container::name_of_pod;
use crate::nft::{Forward, pod_offsets};
use crate::{Error, netns, userns};

const RECORD: &str = "pod.json";

/// What a pod was given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// Its address; `None` for `hostNetwork`.
    pub address: Option<IpAddr>,
    /// Its address of the secondary family, at the same offset in that range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary: Option<IpAddr>,
    /// Shares the node's IPC namespace.
    pub host_ipc: bool,
    /// First of its user and group ids on the machine; `None` for `hostUsers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_id: Option<u32>,
    /// Ports of the node that lead to it.
    pub ports: Vec<Port>,
    /// MAC address of its interface; `None` for `hostNetwork`, and in older records until the pod is adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<Mac>,
    /// Its Kubernetes namespace; `None` in older records until the pod is adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

impl Allocation {
    /// Its addresses, the primary one first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.address.into_iter().chain(self.secondary)
    }

    /// Its host ports, each with the addresses of the families that it is open for.
    pub fn forwards(&self) -> impl Iterator<Item = Forward> {
        self.ports.iter().flat_map(|port| {
            let host = port.host.ip();
            let pods = self.addresses().filter(move |pod| host.is_unspecified() || IpFamily::of(host).has(*pod));
            pods.map(|pod| Forward { port: (*port).into(), pod })
        })
    }
}

/// A host port as it is written down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    host: SocketAddr,
    container_port: u16,
    protocol: u8,
}

impl From<HostPort> for Port {
    fn from(port: HostPort) -> Self {
        let protocol = match port.protocol {
            Protocol::Tcp => 6,
            Protocol::Udp => 17,
            Protocol::Sctp => 132,
        };
        Self { host: port.host, container_port: port.container_port, protocol }
    }
}

impl From<Port> for HostPort {
    fn from(port: Port) -> Self {
        let protocol = match port.protocol {
            17 => Protocol::Udp,
            132 => Protocol::Sctp,
            _ => Protocol::Tcp,
        };
        Self { host: port.host, container_port: port.container_port, protocol }
    }
}

/// All records of a node, in memory and on disk.
#[derive(Debug)]
pub struct Ipam {
    dir: PathBuf,
    pods: IpRanges,
    records: BTreeMap<String, Allocation>,
    taken: BTreeSet<IpAddr>,
    next: u32,
}

impl Ipam {
    /// Reads what an earlier process wrote below `dir`.
    ///
    /// # Errors
    /// Where the file system refuses. A record that was cut off is taken as never written.
    pub fn open(dir: &Path, pods: IpRanges) -> Result<Self, Error> {
        netns::private_dir(dir)?;
        let text = fs::read_to_string(next_file(dir)).unwrap_or_default();
        let mut ipam = Self {
            dir: dir.to_path_buf(),
            pods,
            records: BTreeMap::new(),
            taken: BTreeSet::new(),
            next: text.trim().parse().unwrap_or(0).max(pods.primary().host_offsets().start),
        };
        for entry in fs::read_dir(dir).map_err(|error| failed("list", dir, &error))?.filter_map(Result::ok) {
            let (Ok(uid), Ok(text)) = (entry.file_name().into_string(), fs::read(entry.path().join(RECORD))) else {
                continue;
            };
            if let Ok(record) = serde_json::from_slice::<Allocation>(&text) {
                ipam.taken.extend(record.address);
                ipam.records.insert(uid, record);
            }
        }
        Ok(ipam)
    }

    /// The pod's directory of pins.
    ///
    /// # Errors
    /// Where the uid is not one that can name a directory.
    pub fn dir(&self, uid: &str) -> Result<PathBuf, Error> {
        Ok(self.dir.join(name_of_pod(uid)?))
    }

    /// What the pod has.
    pub fn get(&self, uid: &str) -> Option<&Allocation> {
        self.records.get(uid)
    }

    /// Every pod's uid, and directories whose record was cut off.
    pub fn uids(&self) -> BTreeSet<String> {
        let on_disk = fs::read_dir(&self.dir).into_iter().flatten().filter_map(Result::ok);
        let names = on_disk.filter_map(|entry| entry.file_name().into_string().ok());
        names.chain(self.records.keys().cloned()).collect_tree()
    }

    /// The pods that have addresses.
    pub fn attached_pods(&self) -> Vec<AttachedPod> {
        let pod = |(uid, record): (&String, &Allocation)| AttachedPod {
            uid: uid.clone(),
            namespace: record.namespace.clone(),
            addresses: record.addresses().collect(),
        };
        self.records.iter().filter(|(_, record)| record.address.is_some()).map(pod).collect()
    }

    /// Every host port with the pod address behind it.
    pub fn forwards(&self) -> Vec<Forward> {
        self.records.values().flat_map(Allocation::forwards).collect()
    }

    /// Gives the pod an address (the one it has, where it has one) and its host ports, and writes that down.
    ///
    /// # Errors
    /// Where no address is free, a host port is taken, or the file system refuses; nothing is kept then.
    pub fn grant(&mut self, pod: &PodAttachment) -> Result<Allocation, Error> {
        let dir = self.dir(&pod.pod_uid)?;
        self.check_ports(pod)?;
        let had = self.records.get(&pod.pod_uid).filter(|record| record.address.is_some());
        let addresses = match had {
            _ if pod.host_network => Vec::new(),
            Some(record) => record.addresses().collect(),
            None => self.free_addresses()?,
        };
        let (address, secondary) = (addresses.first().copied(), addresses.get(1).copied());
        let ports =
            if pod.host_network { Vec::new() } else { pod.host_ports.iter().copied().map(Port::from).collect() };
        let first_id = (!pod.host_users).then(|| self.free_ids(&pod.pod_uid)).transpose()?;
        let (mac, namespace) = (address.map(mac), Some(pod.namespace.clone()));
        let record = Allocation { address, secondary, host_ipc: pod.host_ipc, first_id, ports, mac, namespace };
        write(&dir, &record)?;
        // Only so that an address that was freed rests over a restart, too.
        let _ = fs::write(next_file(&self.dir), self.next.to_string());
        self.taken.extend(address);
        self.records.insert(pod.pod_uid.clone(), record.clone());
        Ok(record)
    }

    /// Replaces a pod's record with one that has the same addresses and ports.
    ///
    /// # Errors
    /// If the record cannot be written; it is kept in memory then.
    pub fn update(&mut self, uid: &str, record: Allocation) -> Result<(), Error> {
        let dir = self.dir(uid)?;
        match self.records.get_mut(uid) {
            Some(known) if *known != record => {
                *known = record;
                write(&dir, known)
            }
            _ => Ok(()),
        }
    }

    /// Forgets the pod in memory; its directory is removed by whoever removes its pins.
    pub fn forget(&mut self, uid: &str) {
        if let Some(address) = self.records.remove(uid).and_then(|record| record.address) {
            self.taken.remove(&address);
        }
    }

    /// A range of ids that no other pod has. Found by the uid's hash, so that one that was freed is not the next to be given.
    fn free_ids(&self, uid: &str) -> Result<u32, Error> {
        let others = self.records.iter().filter(|(other, _)| *other != uid);
        let taken: BTreeSet<u32> = others.filter_map(|(_, record)| record.first_id).collect_tree();
        let free = userns::ranges(super::link::digest(uid.bytes())).find(|first| !taken.contains(first));
        free.ok_or_else(|| Error::System("no user namespace ID range is available".to_owned()))
    }

    /// The next free address after the last one given: a freed address rests as long as it can.
    fn free_addresses(&mut self) -> Result<Vec<IpAddr>, Error> {
        let offsets = self.pods.iter().map(pod_offsets).min_by_key(|all| all.end).unwrap_or_default();
        let in_turn = (self.next..offsets.end).chain(offsets.start..self.next.min(offsets.end));
        for offset in in_turn {
            let Some(address) = self.pods.primary().nth(offset) else { continue };
            if !self.taken.contains(&address) {
                self.next = offset.saturating_add(1);
                return Ok(self.pods.iter().filter_map(|range| range.nth(offset)).collect());
            }
        }
        Err(Error::System(format!("no pod address is free in {}; give the node a larger network.pod_cidr", self.pods)))
    }

    fn check_ports(&self, pod: &PodAttachment) -> Result<(), Error> {
        for wanted in &pod.host_ports {
            let (host, family) = (wanted.host.ip(), IpFamily::of(wanted.host.ip()));
            if !host.is_unspecified() && self.pods.of(family).is_none() {
                return Err(Error::Config(format!("hostIP {host}: pods have no {} addresses", family.name())));
            }
            for (uid, record) in self.records.iter().filter(|(uid, _)| **uid != pod.pod_uid) {
                if record.ports.iter().any(|taken| overlap(wanted, &HostPort::from(*taken))) {
                    let port = wanted.host.port();
                    return Err(Error::Config(format!("host port {port} is in use by the pod with UID {uid}")));
                }
            }
        }
        Ok(())
    }
}

/// Beside the directory, which has one of each pod.
fn next_file(dir: &Path) -> PathBuf {
    dir.with_extension("next")
}

fn overlap(a: &HostPort, b: &HostPort) -> bool {
    let everywhere = a.host.ip().is_unspecified() || b.host.ip().is_unspecified();
    a.protocol == b.protocol && a.host.port() == b.host.port() && (everywhere || a.host.ip() == b.host.ip())
}

fn write(dir: &Path, record: &Allocation) -> Result<(), Error> {
    netns::private_dir(dir)?;
    let text = serde_json::to_vec(record).map_err(|error| Error::System(error.to_string()))?;
    let draft = dir.join("pod.new");
    fs::write(&draft, text).map_err(|error| failed("write", &draft, &error))?;
    fs::rename(&draft, dir.join(RECORD)).map_err(|error| failed("write", dir, &error))
}

fn failed(action: &str, path: &Path, error: &io::Error) -> Error {
    Error::System(format!("cannot {action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, ports: &[&str]) -> PodAttachment {
        let port = |host: &&str| HostPort { host: host.parse().unwrap(), container_port: 80, protocol: Protocol::Tcp };
        PodAttachment {
            pod_uid: uid.into(),
            namespace: "default".into(),
            hostname: uid.into(),
            host_network: false,
            host_ipc: false,
            host_users: true,
            host_ports: ports.iter().map(port).collect(),
        }
    }

    fn ipam(dir: &Path) -> Ipam {
        Ipam::open(&dir.join("ns"), "10.0.0.0/29".parse().unwrap()).unwrap()
    }

    fn last_octet(ipam: &mut Ipam, uid: &str) -> u8 {
        match ipam.grant(&pod(uid, &[])).unwrap().address {
            Some(IpAddr::V4(address)) => address.octets()[3],
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn pods_whose_uids_hash_alike_get_distinct_user_ids_over_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let preferred = |uid: &str| userns::ranges(crate::network::link::digest(uid.bytes())).next();
        let twin = (0..u32::MAX).map(|n| n.to_string()).find(|uid| preferred(uid) == preferred("a")).unwrap();
        let [first, second] = ["a", &twin].map(|uid| {
            let mut ipam = Ipam::open(&dir.path().join("ns"), "10.0.0.0/24".parse().unwrap()).unwrap();
            ipam.grant(&PodAttachment { host_users: false, ..pod(uid, &[]) }).unwrap().first_id.unwrap()
        });
        assert!(first.abs_diff(second) >= userns::IDS);
    }

    #[test]
    fn addresses_are_kept_over_a_restart_rest_when_freed_and_run_out_loudly() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = ipam(dir.path());
        assert_eq!((last_octet(&mut first, "a"), last_octet(&mut first, "b"), last_octet(&mut first, "a")), (2, 3, 2));
        let mut second = ipam(dir.path());
        assert_eq!((last_octet(&mut second, "b"), last_octet(&mut second, "c")), (3, 4));
        second.forget("c");
        let mut second = {
            fs::remove_dir_all(dir.path().join("ns/c")).unwrap();
            ipam(dir.path())
        };
        assert_eq!((last_octet(&mut second, "d"), last_octet(&mut second, "e")), (5, 6));
        assert_eq!(last_octet(&mut second, "f"), 4);
        let error = second.grant(&pod("g", &[])).unwrap_err().to_string();
        assert!(error.contains("no pod address is free in 10.0.0.0/29"), "{error}");
    }

    #[test]
    fn a_host_port_has_one_pod_but_each_address_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let mut ipam = ipam(dir.path());
        ipam.grant(&pod("a", &["10.9.9.1:80"])).unwrap();
        ipam.grant(&pod("b", &["10.9.9.2:80"])).unwrap();
        assert!(ipam.grant(&pod("c", &["0.0.0.0:80"])).is_err());
        ipam.grant(&pod("a", &["10.9.9.1:80"])).unwrap();
        assert!(ipam.grant(&pod("d", &["[fd00::1]:81"])).is_err());
        assert_eq!(ipam.uids().len(), 2);
    }

    #[test]
    fn a_uid_cannot_leave_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        for uid in ["", "..", "a/b", "a\0b"] {
            assert!(ipam(dir.path()).dir(uid).is_err(), "{uid:?}");
        }
    }
}
