//! Keeps the cluster IPs and node ports of Services, and replaces those that the target cannot give them.
//!
//! A restore bypasses the allocator, so the plan includes the allocation records and a ServiceCIDR for the old range.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

use crate::fields::{items_mut, skip_flag, strings};
use crate::networks::{self, SERVICE_CIDRS, cluster_ips};
use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource, of_resource_mut};
use crate::report::ImportReport;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::resource::id;
use shoal_model::{Cidr, IpFamily, ObjectKey};
use shoal_plan::cluster::restore::scope::{NODE_PORTS, holder, is_allocation};
use shoal_plan::net::ip_address::ip_address;
use shoal_plan::write::set_at;

const PORT_RANGE: RangeInclusive<u64> = 30000..=32767;
const HEALTH_PORT: &str = "healthCheckNodePort";

struct Allocator {
    /// The holder of each address and port as `NAMESPACE/NAME`, by the name of its allocation record.
    holders: BTreeMap<String, String>,
    /// The target's first range of each IP family, and the offset below which to look for a free address.
    pools: Vec<(Cidr, u32)>,
    /// The target's Service ranges, including those that this plan adds.
    ranges: Vec<Cidr>,
    /// The target's pod ranges and node addresses.
    reserved: Vec<Cidr>,
    source_ranges: Vec<Cidr>,
    unused_ports: RangeInclusive<u64>,
    generated: ClusterObjects,
}

pub fn allocate(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let mut allocator = Allocator::new(context, objects);
    for (key, service) in of_resource_mut(objects, "services") {
        let assigned = allocator.assign_addresses(key, service, report);
        if assigned.and_then(|()| allocator.assign_ports(key, service, report)).is_none() {
            let remedy = format!("delete a Service here, or add {}", skip_flag(key));
            report.decision(key, format!("this cluster has no free cluster IP or node port; {remedy}"));
        }
        allocator.record(key, service);
        let saved = context.source.get(key).map(|saved| list(saved, "/status/loadBalancer/ingress"));
        let balancers = saved.into_iter().flatten().filter_map(|entry| entry.get("ip").or(entry.get("hostname")));
        let external: Vec<&str> =
            balancers.chain(list(service, "/spec/externalIPs")).filter_map(Value::as_str).collect();
        if !external.is_empty() {
            let old = external.join(", ");
            report.warning(key, format!("clients reach it at {old}; check its external address after the import"));
        }
    }
    objects.extend(allocator.generated.into_iter().filter(|(key, _)| !context.target.contains_key(key)));
}

impl Allocator {
    fn new(context: &ImportContext<'_>, objects: &ClusterObjects) -> Self {
        let mut holders = BTreeMap::new();
        for (key, record) in context.target.iter().filter(|(key, _)| is_allocation(key)) {
            let owner = holder(key, record).map(|(namespace, name)| format!("{namespace}/{name}"));
            holders.insert(key.name.to_string(), owner.unwrap_or_else(|| key.to_string()));
        }
        // Services that this run does not import come last, so that a later run can still keep their allocations.
        for cluster in [context.target, objects, context.source] {
            for (key, service) in of_resource(cluster, "services") {
                let addresses = cluster_ips(service).into_iter().map(|address| address.to_string());
                for name in addresses.chain(port_records(service)) {
                    holders.entry(name).or_insert_with(|| holder_name(key));
                }
            }
        }
        let initial = networks::initial_service_ranges(context.target);
        Self {
            holders,
            pools: initial.into_iter().map(|range| (range, range.host_offsets().end)).collect(),
            ranges: networks::service_ranges(context.target),
            reserved: [networks::pod_ranges(context.target), networks::node_addresses(context.target)].concat(),
            source_ranges: source_ranges(context.source),
            unused_ports: PORT_RANGE,
            generated: ClusterObjects::new(),
        }
    }

    /// The holder of an address or port, if that is not the Service `key`.
    fn other_holder(&self, key: &ObjectKey, record: &str) -> Option<&String> {
        self.holders.get(record).filter(|holder| holder.split_once('/') != Some((&*key.namespace, &*key.name)))
    }

    /// Returns `None` if the Service range is full.
    fn assign_addresses(&mut self, key: &ObjectKey, service: &mut Value, report: &mut ImportReport) -> Option<()> {
        let old = cluster_ips(service);
        if old.is_empty() {
            // A headless Service without a selector may have any families.
            if text(service, "/spec/clusterIP") == "None" && !at(service, "/spec/selector").is_null() {
                let families = strings(service, "/spec/ipFamilies").filter_map(IpFamily::parse).collect();
                self.assign_families(key, service, families, report);
            }
            return Some(());
        }
        let mut addresses = Vec::new();
        for family in self.assign_families(key, service, old.iter().copied().map(IpFamily::of).collect(), report) {
            let address = match old.iter().copied().find(|address| family.has(*address)) {
                None => self.free_address(key, family)?,
                Some(address) => match self.keep_address(key, address, report) {
                    Ok(()) => address,
                    Err(reason) => {
                        let new = self.free_address(key, family)?;
                        report.warning(key, format!("its cluster IP changes from {address} to {new}: {reason}"));
                        new
                    }
                },
            };
            addresses.push(address.to_string());
        }
        set_at(service, &["spec", "clusterIP"], addresses.first()?.as_str());
        set_at(service, &["spec", "clusterIPs"], addresses);
        Some(())
    }

    /// Limits a Service to the IP families of the target, and returns them.
    fn assign_families(
        &self,
        key: &ObjectKey,
        service: &mut Value,
        families: Vec<IpFamily>,
        report: &mut ImportReport,
    ) -> Vec<IpFamily> {
        let is_served = |family: &IpFamily| self.pools.iter().any(|(range, _)| range.family() == *family);
        let Some((primary, _)) = self.pools.first().filter(|_| !families.iter().all(is_served)) else {
            return families;
        };
        let family = primary.family();
        set_at(service, &["spec", "ipFamilies"], json!([family.name()]));
        if text(service, "/spec/ipFamilyPolicy") == "RequireDualStack" {
            set_at(service, &["spec", "ipFamilyPolicy"], "PreferDualStack");
        }
        report
            .warning(key, format!("this cluster has no {} range, so it uses {}", family.other().name(), family.name()));
        vec![family]
    }

    /// Makes `address` valid in the target, or returns why that is impossible.
    fn keep_address(&mut self, key: &ObjectKey, address: IpAddr, report: &mut ImportReport) -> Result<(), String> {
        if let Some(holder) = self.other_holder(key, &address.to_string()) {
            return Err(format!("the address is taken by {holder}"));
        }
        if self.ranges.iter().any(|range| range.contains(address)) {
            return Ok(());
        }
        let range = self.source_ranges.iter().copied().find(|range| range.contains(address));
        let range = range.ok_or("the address is outside the source's Service ranges")?;
        if let Some(used) = self.reserved.iter().find(|used| used.overlaps(range)) {
            return Err(format!("the Service range {range} overlaps {used}, which pods or nodes of this cluster use"));
        }
        let name = format!("imported-{}", range.to_string().replace(['.', ':', '/'], "-"));
        let object = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "ServiceCIDR",
            "metadata": { "name": name },
            "spec": { "cidrs": [range.to_string()] },
        });
        let range_key = object_key(SERVICE_CIDRS, "", &name);
        report.translated(&range_key, format!("adds the Service range {range}, so that Services keep their addresses"));
        self.generated.insert(range_key, object);
        self.ranges.push(range);
        Ok(())
    }

    /// Searches from the end of the range, because its start is meant for addresses that users choose.
    fn free_address(&mut self, key: &ObjectKey, family: IpFamily) -> Option<IpAddr> {
        loop {
            let (range, offset) = self.pools.iter_mut().find(|(range, _)| range.family() == family)?;
            *offset = offset.checked_sub(1).filter(|next| range.host_offsets().contains(next))?;
            let address = range.nth(*offset)?;
            if self.other_holder(key, &address.to_string()).is_none() {
                return Some(address);
            }
        }
    }

    /// Returns `None` if no node port is free.
    fn assign_ports(&mut self, key: &ObjectKey, service: &mut Value, report: &mut ImportReport) -> Option<()> {
        let ports = node_ports(service);
        let mut changes = BTreeMap::new();
        for &(old, ref record) in &ports {
            match self.other_holder(key, record).cloned() {
                Some(_) if changes.contains_key(&old) => {}
                Some(holder) => {
                    let new = self.free_port(key, &ports)?;
                    changes.insert(old, new);
                    report.warning(key, format!("its node port changes from {old} to {new}: it is taken by {holder}"));
                }
                None if PORT_RANGE.contains(&old) => {}
                None => report.warning(key, format!("node port {old} is outside 30000-32767; check that it is free")),
            }
        }
        let change = |parent: &mut Value, field: &str| {
            if let Some(new) = parent.get(field).and_then(Value::as_u64).and_then(|old| changes.get(&old)) {
                set(parent, field, *new);
            }
        };
        items_mut(service, "/spec/ports").for_each(|port| change(port, "nodePort"));
        service.get_mut("spec").into_iter().for_each(|spec| change(spec, HEALTH_PORT));
        Some(())
    }

    fn free_port(&mut self, key: &ObjectKey, own: &[(u64, String)]) -> Option<u64> {
        loop {
            let port = self.unused_ports.next_back()?;
            let is_free = |protocol: &&str| self.other_holder(key, &format!("{protocol}-{port}")).is_none();
            if ["tcp", "udp", "sctp"].iter().all(is_free) && own.iter().all(|(number, _)| *number != port) {
                return Some(port);
            }
        }
    }

    /// Generates the records that the API server writes with a Service.
    fn record(&mut self, key: &ObjectKey, service: &Value) {
        for name in cluster_ips(service).iter().map(ToString::to_string) {
            let record = ip_address(&name, &key.namespace, &key.name);
            self.generated.insert(ObjectKey::new(id::IP_ADDRESSES, "", &name), record);
        }
        for name in port_records(service) {
            let record = json!({
                "apiVersion": "allocation.shoal.local/v1",
                "kind": "Allocation",
                "metadata": { "name": name },
                "owner": holder_name(key),
            });
            self.generated.insert(ObjectKey::new(NODE_PORTS, "", &name), record);
        }
    }
}

/// The source's Service ranges. Before Kubernetes 1.33 they are not in the API, and are estimated from the addresses.
fn source_ranges(source: &ClusterObjects) -> Vec<Cidr> {
    let mut ranges = networks::service_ranges(source);
    let addresses: Vec<IpAddr> =
        of_resource(source, "services").flat_map(|(_, service)| cluster_ips(service)).collect();
    for &address in &addresses {
        if !ranges.iter().any(|range| range.contains(address)) {
            let bits = Cidr::single(address).prefix();
            let has_all =
                |range: &Cidr| addresses.iter().all(|other| range.contains(*other) || !range.family().has(*other));
            ranges.extend(Cidr::new(address, bits - 8).filter(has_all).or(Cidr::new(address, bits - 16)));
        }
    }
    ranges
}

/// Each node port of a Service, with the name of its allocation record.
fn node_ports(service: &Value) -> Vec<(u64, String)> {
    let ports = list(service, "/spec/ports").iter().map(|port| (port.get("nodePort"), at(port, "/protocol").as_str()));
    let ports = ports.chain([(at(service, "/spec").get(HEALTH_PORT), None)]).filter_map(|(number, protocol)| {
        let number = number?.as_u64().filter(|number| *number > 0)?;
        Some((number, format!("{}-{number}", protocol.unwrap_or("TCP").to_ascii_lowercase())))
    });
    ports.collect()
}

fn port_records(service: &Value) -> Vec<String> {
    node_ports(service).into_iter().map(|(_, record)| record).collect()
}

fn holder_name(service: &ObjectKey) -> String {
    format!("{}/{}", service.namespace, service.name)
}
