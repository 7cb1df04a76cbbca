//! Decides which CDI devices a node offers as extended resources, without a device plugin.
//!
//! A device must never be handed out twice. CDI files make that hard in two ways: they give one device several names,
//! and device plugins and DRA drivers write files for devices that they allocate themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::{PoolDevice, is_extended_resource};
use shoal_model::SharedSort as _;
pub use shoal_node::devices::DescribedDevice;

/// The entry of `devices.cdi_resources` that selects kinds by the rules of [`OfferContext::decide`].
pub const AUTO: &str = "auto";
/// NVIDIA's toolkit writes this kind to the dynamic directory. Its plugin and DRA driver use other kinds.
const NVIDIA_GPU: &str = "nvidia.com/gpu";
/// By convention, the name of all devices of a kind together.
const ALL: &str = "all";
/// The names of one kind that are considered. Finding aggregates takes quadratic time.
const MAX_NAMES: usize = 1_024;
/// The prefix of the alias that lists the device nodes. It identifies an assigned device after its file renames it.
pub(super) const NODES_ALIAS: &str = "nodes:";

/// What else provides resources on the node.
#[derive(Debug, Clone, Default)]
pub struct OfferContext {
    /// The setting `devices.cdi_resources`.
    pub selected: Vec<String>,
    /// The resources of device plugins, including those that have disconnected.
    pub plugin_resources: Vec<String>,
    /// The names of the drivers that have a directory in `plugins`. It outlives a driver's process, as its claims do.
    pub drivers: Vec<String>,
    /// The resources that an administrator has declared in the Node.
    pub declared: BTreeSet<String>,
}

/// The decision on one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KindOffer {
    Offered,
    /// Not selected.
    Ignored,
    /// Selected, but something else provides the devices. The text says what.
    Withheld(String),
}

impl OfferContext {
    /// `is_static` says whether the first CDI directory describes the kind. Drivers write to the second.
    pub fn decide(&self, kind: &str, is_static: bool) -> KindOffer {
        let vendor = vendor_of(kind);
        let is_named = self.selected.iter().any(|selected| selected == kind);
        let is_internal = vendor.starts_with("k8s.") || is_within(vendor, "k8s.io");
        let is_automatic =
            self.selected.iter().any(|selected| selected == AUTO) && (is_static || kind == NVIDIA_GPU) && !is_internal;
        if !is_named && !is_automatic {
            return KindOffer::Ignored;
        }
        let is_rival = |resource: &&String| *resource == kind || (!is_named && is_within(vendor_of(resource), vendor));
        let plugin = self.plugin_resources.iter().find(is_rival);
        let driver = self.drivers.iter().find(|driver| !is_named && is_within(driver, vendor));
        KindOffer::Withheld(match (plugin, driver) {
            _ if !is_extended_resource(kind) => "the kind is not a valid extended resource name".to_owned(),
            _ if self.declared.contains(kind) => "the Node's status already declares that resource".to_owned(),
            (Some(resource), _) => format!("a device plugin provides {resource}"),
            (None, Some(driver)) => format!("the driver {driver} may allocate the same devices"),
            (None, None) => return KindOffer::Offered,
        })
    }
}

/// The distinct devices among the names of one kind, by ID.
///
/// Names with the same device nodes are one device. Its ID is the longest name, because a UUID outlasts an index. A
/// name that includes the nodes of another is an aggregate, and is not offered.
pub fn distinct_devices(mut names: Vec<DescribedDevice>) -> BTreeMap<String, PoolDevice> {
    if names.len() > 1 {
        names.retain(|device| device.name != ALL);
    }
    names.truncate(MAX_NAMES);
    names.shared_sort_by(|left, right| right.name.len().cmp(&left.name.len()).then_with(|| left.name.cmp(&right.name)));
    let mut ids: BTreeMap<&BTreeSet<PathBuf>, &str> = BTreeMap::new();
    let mut devices: BTreeMap<String, PoolDevice> = BTreeMap::new();
    for DescribedDevice { name, nodes, fault } in &names {
        let is_part = |other: &DescribedDevice| (1..nodes.len()).contains(&other.nodes.len());
        if names.iter().any(|other| is_part(other) && other.nodes.is_subset(nodes)) {
            continue;
        }
        if let Some(device) = ids.get(nodes).and_then(|id| devices.get_mut(*id)) {
            device.aliases.push(name.clone());
            continue;
        }
        let mut aliases = Vec::new();
        if !nodes.is_empty() {
            ids.insert(nodes, name);
            let paths: Vec<_> = nodes.iter().map(|node| node.to_string_lossy()).collect();
            aliases.push(format!("{NODES_ALIAS}{}", paths.join(",")));
        }
        devices.insert(name.clone(), PoolDevice { is_healthy: fault.is_none(), aliases, ..PoolDevice::default() });
    }
    devices
}

pub(super) fn vendor_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(vendor, _)| vendor)
}

/// Whether `name` is `domain` or one of its subdomains.
fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}
