//! The directory of pods: what network policies ask of each, which is its addresses, labels and named ports. A replica reads it
//! from the Pod objects; a worker keeps it in place of the pods of other nodes.
//!
//! Pods of one template share their labels and ports, so that each takes little more than its name.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::backend;
use crate::index::Map;
use crate::net::Protocol;
use crate::{Projection, readiness};
use shoal_kube::Typed as _;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _};

/// What pods may have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PodTraits {
    /// In the order of their keys.
    labels: Box<[(Box<str>, Box<str>)]>,
    /// Sorted by name.
    ports: Box<[(Box<str>, Protocol, u16)]>,
}

/// At most one of each family. The rarer and larger one takes no room where it is missing.
type Addresses = (Option<Ipv4Addr>, Option<Box<Ipv6Addr>>);

/// A pod that has a network of its own and has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerPod {
    traits: Arc<PodTraits>,
    addresses: Addresses,
}

/// Such pods, by namespace and name. A copy costs nothing.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(from = "StoredPods", into = "StoredPods")]
pub struct PodDirectory {
    namespaces: Map<Arc<str>, Map<Arc<str>, PeerPod>>,
    /// The one copy of each, and how many pods have it.
    traits: Map<Arc<PodTraits>, usize>,
}

/// The form on a disk: namespaces, names and addresses, by what they have in common.
#[derive(Serialize, Deserialize)]
struct StoredPods(BTreeMap<Arc<PodTraits>, Vec<(Arc<str>, Arc<str>, Addresses)>>);

impl PodTraits {
    /// Those of a pod.
    pub fn of(pod: &Pod) -> Self {
        let labels =
            pod.metadata.labels.iter().flatten().map(|(key, value)| (key.as_str().into(), value.as_str().into()));
        let containers =
            pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let ports = containers.flat_map(|container| container.ports.iter().flatten()).filter_map(|port| {
            let protocol = Protocol::parse(port.protocol.as_deref().unwrap_or("TCP"))?;
            Some((port.name.as_deref()?.into(), protocol, u16::try_from(port.container_port).ok()?))
        });
        let mut traits = Self { labels: labels.collect(), ports: ports.collect() };
        traits.sort_ports();
        traits
    }

    /// The value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        let index = self.labels.binary_search_by(|(known, _)| (**known).cmp(key)).ok()?;
        self.labels.get(index).map(|(_, value)| &**value)
    }

    /// The numbers of the ports that have this name.
    pub fn ports(&self, name: &str, protocol: Protocol) -> impl Iterator<Item = u16> {
        let first = self.ports.partition_point(|port| *port.0 < *name);
        let named = self.ports.iter().skip(first).take_while(move |port| *port.0 == *name);
        named.filter(move |port| port.1 == protocol).map(|port| port.2)
    }

    fn sort_ports(&mut self) {
        self.ports.shared_sort_by(|one, other| one.0.cmp(&other.0));
    }
}

impl PeerPod {
    /// `None` where the pod has no address of its own, or has ended.
    pub fn of(pod: &Pod) -> Option<Self> {
        let on_host = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
        let all =
            Some(backend::addresses(pod)).filter(|all| !all.is_empty() && !on_host && !readiness::is_ended(pod))?;
        let mut addresses = Addresses::default();
        for address in all.into_iter().rev() {
            match address {
                IpAddr::V4(address) => addresses.0 = Some(address),
                IpAddr::V6(address) => addresses.1 = Some(Box::new(address)),
            }
        }
        Some(Self { traits: Arc::new(PodTraits::of(pod)), addresses })
    }

    /// The same of a pod's JSON; `None` too where that cannot be decoded.
    pub fn from_json(json: &[u8]) -> Option<Self> {
        Self::of(&Pod::from_json(json).ok()?)
    }

    /// Its labels and named ports.
    pub fn traits(&self) -> &PodTraits {
        &self.traits
    }

    /// Its addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let (v4, v6) = (self.addresses.0, self.addresses.1.as_deref().copied());
        v4.map(IpAddr::V4).into_iter().chain(v6.map(IpAddr::V6))
    }
}

impl PodDirectory {
    /// Whether it has no pod.
    pub fn is_empty(&self) -> bool {
        self.namespaces.is_empty()
    }

    /// The pods of a namespace.
    pub fn within<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a PeerPod> + use<'a> {
        self.namespaces.get(namespace).into_iter().flat_map(Map::values)
    }

    /// All, with their namespaces and names, in that order.
    pub fn all(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, &PeerPod)> {
        self.namespaces.iter().flat_map(|(namespace, pods)| pods.iter().map(move |(name, pod)| (namespace, name, pod)))
    }

    /// Puts in a pod, in place of what was there.
    pub fn insert(&mut self, namespace: &Arc<str>, name: &Arc<str>, mut pod: PeerPod) {
        let known = self.traits.get_key_value(&pod.traits).map(|(traits, count)| (Arc::clone(traits), *count));
        let count;
        (pod.traits, count) = known.unwrap_or((pod.traits, 0));
        self.traits.insert(Arc::clone(&pod.traits), count + 1);
        let before = self.namespaces.entry(Arc::clone(namespace)).or_default().insert(Arc::clone(name), pod);
        before.into_iter().for_each(|before| self.release(before));
    }

    /// Takes a pod out; gives whether it was there.
    pub fn take_out(&mut self, key: &ObjectKey) -> bool {
        if !self.namespaces.get(&key.namespace).is_some_and(|pods| pods.contains_key(&key.name)) {
            return false;
        }
        let Some(mut pods) = self.namespaces.remove(&key.namespace) else { return false };
        pods.remove(&key.name).into_iter().for_each(|before| self.release(before));
        self.namespaces.extend((!pods.is_empty()).then(|| (Arc::clone(&key.namespace), pods)));
        true
    }

    /// Puts in all pods of another.
    pub fn merge(&mut self, other: Self) {
        if self.is_empty() {
            *self = other;
        } else {
            other.all().for_each(|(namespace, name, pod)| self.insert(namespace, name, pod.clone()));
        }
    }

    fn release(&mut self, pod: PeerPod) {
        let left = self.traits.remove(&pod.traits).filter(|count| *count > 1);
        self.traits.extend(left.map(|count| (pod.traits, count - 1)));
    }
}

impl Projection for PodDirectory {
    fn put(&mut self, object: &Arc<Object>) {
        let pod = object.key.is(id::PODS).then(|| object.view::<Pod>().ok()).flatten();
        if let Some(pod) = pod.and_then(|pod| PeerPod::of(&pod)) {
            self.insert(&object.key.namespace, &object.key.name, pod);
        }
    }

    fn remove(&mut self, object: &Arc<Object>) {
        if object.key.is(id::PODS) {
            self.take_out(&object.key);
        }
    }
}

impl From<PodDirectory> for StoredPods {
    fn from(directory: PodDirectory) -> Self {
        let mut stored: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (namespace, name, PeerPod { traits, addresses }) in directory.all() {
            stored.entry(Arc::clone(traits)).or_default().push((namespace.clone(), name.clone(), addresses.clone()));
        }
        Self(stored)
    }
}

impl From<StoredPods> for PodDirectory {
    fn from(stored: StoredPods) -> Self {
        let mut directory = Self::default();
        for (mut traits, pods) in stored.0 {
            // Earlier releases store and send the ports in the order of the pod's spec.
            Arc::make_mut(&mut traits).sort_ports();
            for (namespace, name, addresses) in pods {
                directory.insert(&namespace, &name, PeerPod { traits: Arc::clone(&traits), addresses });
            }
        }
        directory
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(app: &str, addresses: &[&str]) -> PeerPod {
        let addresses: Vec<_> = addresses.iter().map(|ip| json!({ "ip": ip })).collect();
        let pod = json!({ "metadata": { "labels": { "app": app } }, "status": { "podIPs": addresses } });
        PeerPod::from_json(pod.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn pods_of_a_template_share_their_labels_until_the_last_one_goes() {
        let (mut directory, key) = (PodDirectory::default(), |name| ObjectKey::new(id::PODS, "n", name));
        for (name, app) in [("a", "web"), ("b", "db"), ("b", "web"), ("c", "db")] {
            directory.insert(&"n".into(), &name.into(), pod(app, &["fd00::2", "10.0.0.2"]));
        }
        let [a, b, _] = directory.within("n").collect::<Vec<_>>()[..] else { panic!("not three") };
        assert!(Arc::ptr_eq(&a.traits, &b.traits) && a.addresses().count() == 2);
        assert_eq!(directory.traits.values().collect::<Vec<_>>(), [&1, &2]);
        assert_eq!(["a", "a", "b", "c"].map(|name| directory.take_out(&key(name))), [true, false, true, true]);
        assert!(directory.is_empty() && directory.traits.is_empty());
        assert_eq!(size_of::<PeerPod>(), 24);
    }

    #[test]
    fn pod_directory_finds_labels_and_ports_that_were_stored_unsorted() {
        let traits = PodTraits {
            labels: ["a", "b", "c"].into_iter().map(|key| (key.into(), key.into())).collect(),
            ports: ["z", "a", "z", "m"].into_iter().zip(1..).map(|(name, n)| (name.into(), Protocol::Tcp, n)).collect(),
        };
        let pods = vec![("n".into(), "p".into(), Addresses::default())];
        let directory = PodDirectory::from(StoredPods(BTreeMap::from([(Arc::new(traits), pods)])));
        let traits = directory.within("n").next().unwrap().traits();
        assert_eq!(["a", "bb", "c"].map(|key| traits.label(key)), [Some("a"), None, Some("c")]);
        let numbers = ["a", "b", "z"].map(|name| traits.ports(name, Protocol::Tcp).collect::<Vec<_>>());
        assert_eq!(numbers, [vec![2], vec![], vec![1, 3]]);
    }
}
