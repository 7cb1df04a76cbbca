//! Addresses and ports of services: each is a key of its own, written in the transaction that writes the service, so
//! that no two services can have the same one. Those of addresses are IPAddress objects.
//!
//! Rooms: `range` where to look for a free address.

mod range;

use std::net::Ipv4Addr;
use std::sync::Arc;

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use self::range::AddressRange;
use super::{Admission, Attempt, Matcher, Operation, readable};
use crate::registry::encode::encode;
use crate::registry::{parse, store_failure};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::id::Uid;
use shoal_model::{Cidr, ObjectKey, Scope};
use shoal_plan::controllers::networking::service_cidr::ip_address;
use shoal_store::{Expect, Op, OpAction, Store};

/// What the keys of claimed node ports begin with, and those of addresses before they were objects.
const OLD_ADDRESSES: &str = "clusterips.allocation.shoal.local";
const PORTS: &str = "nodeports.allocation.shoal.local";
/// Tries before a range counts as exhausted.
const MAX_PROBES: u32 = 4096;
const HEALTH_PORT: &str = "/spec/healthCheckNodePort";

/// Where services get their addresses and node ports from.
#[derive(Debug, Clone)]
pub struct ServiceAddresses {
    /// First address of the range; never handed out, nor the one after it, which is the API's own.
    pub network: Ipv4Addr,
    /// Length of the range's prefix, at most 28.
    pub prefix: u8,
    /// First node port.
    pub first_port: u16,
    /// Last node port.
    pub last_port: u16,
    /// Addresses for services of type `LoadBalancer`; none where nodes answer at their own.
    pub pools: Vec<Cidr>,
}

impl Default for ServiceAddresses {
    /// 10.96.0.0/12 and 30000 to 32767.
    fn default() -> Self {
        Self {
            network: Ipv4Addr::new(10, 96, 0, 0),
            prefix: 12,
            first_port: 30000,
            last_port: 32767,
            pools: Vec::new(),
        }
    }
}

impl ServiceAddresses {
    /// The range as such.
    pub fn range(&self) -> Cidr {
        Cidr::new(self.network.into(), self.prefix).unwrap_or_else(Cidr::nothing)
    }

    /// The address of the API's own service: the first of the range after the network's.
    pub fn api(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.network).saturating_add(1))
    }
}

#[async_trait]
impl Admission for ServiceAddresses {
    fn name(&self) -> &'static str {
        "ServiceAddresses"
    }

    fn matcher(&self) -> Matcher {
        Matcher { resources: &[id::SERVICES], ..Matcher::ALL }
    }

    fn chooses(&self) -> bool {
        true
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        if attempt.operation == Operation::Delete {
            return Ok(());
        }
        self.choose_address(attempt, object)?;
        self.choose_ports(attempt, object)
    }

    async fn validate(&self, attempt: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let owner = format!("{}/{}", attempt.namespace, text(object, "/metadata/name"));
        if attempt.operation == Operation::Delete {
            let known = object.get("spec").is_some();
            let held = if known { held(object) } else { claimed_by(&owner, attempt.store)? };
            return Ok(held.into_iter().flat_map(|key| released(attempt.store, key)).collect());
        }
        let before = attempt.old.map(held).unwrap_or_default();
        let after = held(object);
        let mut ops: Vec<Op> = Vec::new();
        for key in after.iter().filter(|key| !before.contains(key)) {
            if is_taken(attempt.store, key) {
                return Err(taken(key, &owner));
            }
            ops.push(claim(key, &owner, attempt, object)?);
        }
        let gone = before.into_iter().filter(|key| !after.contains(key));
        ops.extend(gone.flat_map(|key| released(attempt.store, key)));
        Ok(ops)
    }
}

impl ServiceAddresses {
    fn choose_address(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let name = text(object, "/metadata/name").to_owned();
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        let field = |name: &str| spec.get(name).and_then(Value::as_str).unwrap_or_default();
        if field("type") == "ExternalName" {
            return Ok(());
        }
        let all = spec.get("clusterIPs").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let first = all.first().and_then(Value::as_str).unwrap_or_default();
        let asked = [field("clusterIP"), first].into_iter().find(|ip| !ip.is_empty()).map(str::to_owned);
        let is_new = all.is_empty();
        // What an older release has let pass holds up no change of something else.
        let before = attempt.old.and_then(|old| old.get("spec"));
        let is_known = |field: &&str| before.is_some_and(|before| before.get(*field) == spec.get(*field));
        if asked.as_deref() != Some("None") && !["ipFamilies", "ipFamilyPolicy"].iter().all(is_known) {
            only_ipv4(&name, spec)?;
        }
        let address = match asked {
            Some(address) if address == "None" => address,
            Some(address) => self.checked(&name, address, attempt.store)?,
            None => self.free_address(attempt)?,
        };
        // More than one, or others than `clusterIP` says, are for validation to judge.
        if is_new {
            spec.insert("clusterIPs".into(), json!([&address]));
            spec.insert("clusterIP".into(), address.into());
        }
        Ok(())
    }

    fn checked(&self, name: &str, address: String, store: &Store) -> Result<String, Status> {
        let ranges = self.ranges(store);
        if address.parse().is_ok_and(|ip| ranges.iter().any(|range| range.is_usable(ip))) {
            return Ok(address);
        }
        let all: Vec<String> = ranges.iter().map(|range| format!("{}/{}", range.network, range.prefix)).collect();
        let why = format!(
            "failed to allocate IP {address}: the provided IP ({address}) is not in the valid range. \
             The range of valid IPs is {}",
            all.join(", ")
        );
        let cause = Cause::invalid("spec.clusterIPs", &json!([address]), &why);
        Err(Status::invalid("", "Service", name, vec![cause]))
    }

    /// The cluster's first range, and those that ServiceCIDRs add.
    fn ranges(&self, store: &Store) -> Vec<AddressRange> {
        let first = AddressRange { network: self.network, prefix: self.prefix };
        let mut ranges = vec![first];
        for (_, object) in readable(store, id::SERVICE_CIDRS, None).unwrap_or_default() {
            let goes = object.pointer("/metadata/deletionTimestamp").is_some();
            let cidrs = object.pointer("/spec/cidrs").and_then(Value::as_array).into_iter().flatten();
            let more = cidrs.filter_map(Value::as_str).filter_map(AddressRange::parse).filter(|_| !goes);
            more.for_each(|range| {
                if !ranges.contains(&range) {
                    ranges.push(range);
                }
            });
        }
        ranges
    }

    fn free_address(&self, attempt: &Attempt<'_>) -> Result<String, Status> {
        let ranges = self.ranges(attempt.store);
        let free = ranges.iter().find_map(|range| {
            let mut offsets = range.offsets(random(attempt));
            offsets.find_map(|offset| {
                let ip = Ipv4Addr::from(u32::from(range.network) + 2 + offset).to_string();
                (!is_taken(attempt.store, &address_key(&ip))).then_some(ip)
            })
        });
        free.ok_or_else(|| Status::internal("failed to allocate a serviceIP: range is full"))
    }

    fn choose_ports(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let wants = matches!(text(object, "/spec/type"), "NodePort" | "LoadBalancer");
        let declined = object.pointer("/spec/allocateLoadBalancerNodePorts") == Some(&Value::Bool(false));
        let nothing = Value::Null;
        let old = attempt.old.unwrap_or(&nothing);
        self.choose_health_port(attempt, old, object)?;
        let mut mine: Vec<ObjectKey> = held(object);
        let kept = held(old);
        let name = text(object, "/metadata/name").to_owned();
        let Some(ports) = object.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return Ok(()) };
        for (at, port) in ports.iter_mut().filter_map(Value::as_object_mut).enumerate() {
            if !wants {
                // Zero says that there is none; another one is for validation to refuse.
                port.retain(|field, value| field != "nodePort" || *value != 0);
                continue;
            }
            let protocol = port.get("protocol").and_then(Value::as_str).unwrap_or("TCP").to_owned();
            if let Some(number) = port.get("nodePort").and_then(Value::as_u64).filter(|number| *number > 0) {
                if !kept.contains(&port_key(number, &protocol)) {
                    self.check_port(&name, &format!("spec.ports[{at}].nodePort"), number)?;
                }
                continue;
            }
            if declined {
                port.remove("nodePort");
                continue;
            }
            let number = self.free_port(attempt, &protocol, &mine)?;
            mine.push(port_key(u64::from(number), &protocol));
            port.insert("nodePort".into(), number.into());
        }
        Ok(())
    }

    /// A balancer that leads only to pods of the node it comes by asks that node, at a port of its own, whether it has any.
    fn choose_health_port(&self, attempt: &Attempt<'_>, old: &Value, object: &mut Value) -> Result<(), Status> {
        let needs =
            text(object, "/spec/type") == "LoadBalancer" && text(object, "/spec/externalTrafficPolicy") == "Local";
        let before = old.pointer(HEALTH_PORT).and_then(Value::as_u64).filter(|number| *number > 0);
        let asked = object.pointer(HEALTH_PORT).and_then(Value::as_u64).filter(|number| *number > 0);
        let number = match (needs, asked.or(before)) {
            (true, None) => u64::from(self.free_port(attempt, "TCP", &held(object))?),
            (true, Some(number)) if Some(number) == before => number,
            (true, Some(number)) => {
                self.check_port(text(object, "/metadata/name"), "spec.healthCheckNodePort", number)?;
                number
            }
            // One that was never needed stays, for validation to complain of.
            (false, Some(number)) if asked.is_some() && before.is_none() => number,
            (false, _) => 0,
        };
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        match number {
            0 => drop(spec.remove("healthCheckNodePort")),
            number => drop(spec.insert("healthCheckNodePort".into(), number.into())),
        }
        Ok(())
    }

    /// Refuses a port of the nodes that is not set aside for services: something else may listen there.
    fn check_port(&self, name: &str, field: &str, number: u64) -> Result<(), Status> {
        if (u64::from(self.first_port)..=u64::from(self.last_port)).contains(&number) {
            return Ok(());
        }
        let (first, last) = (self.first_port, self.last_port);
        let why = format!("provided port is not in the valid range. The range of valid ports is {first}-{last}");
        Err(Status::invalid("", "Service", name, vec![Cause::invalid(field, &number.into(), &why)]))
    }

    fn free_port(&self, attempt: &Attempt<'_>, protocol: &str, mine: &[ObjectKey]) -> Result<u16, Status> {
        let count = u32::from(self.last_port.saturating_sub(self.first_port)) + 1;
        let start = random(attempt) % count;
        (0..count.min(MAX_PROBES))
            .filter_map(|step| u16::try_from(u32::from(self.first_port) + (start + step) % count).ok())
            .find(|port| {
                let key = port_key(u64::from(*port), protocol);
                !mine.contains(&key) && attempt.store.get(&key).is_none()
            })
            .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"))
    }
}

/// Refuses a service that asks for addresses of another family than there are. One without an address may name any.
fn only_ipv4(name: &str, spec: &Map<String, Value>) -> Result<(), Status> {
    let mut causes = Vec::new();
    if let Some(policy) = spec.get("ipFamilyPolicy").filter(|policy| *policy == "RequireDualStack") {
        let why = "this cluster is not configured for dual-stack services";
        causes.push(Cause::invalid("spec.ipFamilyPolicy", policy, why));
    }
    let families = spec.get("ipFamilies").and_then(Value::as_array).into_iter().flatten().enumerate();
    for (at, family) in families.filter(|(_, family)| *family == "IPv6") {
        causes.push(Cause::invalid(format!("spec.ipFamilies[{at}]"), family, "not configured on this cluster"));
    }
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid("", "Service", name, causes)) }
}

/// The allocation keys that a service holds.
fn held(service: &Value) -> Vec<ObjectKey> {
    let address = Some(text(service, "/spec/clusterIP")).filter(|ip| !ip.is_empty() && *ip != "None");
    let ports = service.pointer("/spec/ports").and_then(Value::as_array).into_iter().flatten();
    let port = |port: &Value| {
        let number = port.get("nodePort").and_then(Value::as_u64).filter(|number| *number > 0)?;
        Some(port_key(number, port.get("protocol").and_then(Value::as_str).unwrap_or("TCP")))
    };
    let health = service.pointer(HEALTH_PORT).and_then(Value::as_u64).filter(|number| *number > 0);
    let health = health.map(|number| port_key(number, "TCP"));
    let ports = ports.filter_map(port).chain(health);
    let mut keys: Vec<ObjectKey> = address.map(address_key).into_iter().chain(ports).collect();
    keys.sort();
    keys.dedup();
    keys
}

/// The same of a service that cannot be read: every claim says whose it is.
fn claimed_by(owner: &str, store: &Store) -> Result<Vec<ObjectKey>, Status> {
    let mut keys = Vec::new();
    let addresses = ObjectKey::new(id::IP_ADDRESSES, "", "").resource;
    for resource in [&*addresses, OLD_ADDRESSES, PORTS] {
        let scope = Scope { resource: Some(resource.into()), ..Scope::ALL };
        let claims = store.list(&scope, None, None, 0).map_err(|error| store_failure(&error))?;
        let is_its = |value: &Value| value.get("owner").is_some_and(|one| one == owner) || parent(value) == owner;
        let its = claims.records.iter().filter(|claim| parse(&claim.value).is_ok_and(|value| is_its(&value)));
        keys.extend(its.map(|claim| claim.key.clone()));
    }
    Ok(keys)
}

fn address_key(address: &str) -> ObjectKey {
    ObjectKey::new(id::IP_ADDRESSES, "", address)
}

/// The claim of an address as an older release wrote it.
fn old_key(key: &ObjectKey) -> Option<ObjectKey> {
    let name = Arc::clone(&key.name);
    key.is(id::IP_ADDRESSES).then(|| ObjectKey { resource: OLD_ADDRESSES.into(), namespace: "".into(), name })
}

fn is_taken(store: &Store, key: &ObjectKey) -> bool {
    store.get(key).is_some() || old_key(key).is_some_and(|old| store.get(&old).is_some())
}

fn released(store: &Store, key: ObjectKey) -> impl Iterator<Item = Op> {
    let old = old_key(&key).filter(|old| store.get(old).is_some());
    [key].into_iter().chain(old).map(|key| Op { key, expect: Expect::Any, action: OpAction::Delete })
}

/// The service that an IPAddress is about.
fn parent(address: &Value) -> String {
    let field = |name: &str| text(address, &format!("/spec/parentRef/{name}"));
    if field("resource") == "services" { format!("{}/{}", field("namespace"), field("name")) } else { String::new() }
}

fn port_key(port: u64, protocol: &str) -> ObjectKey {
    let name = format!("{}-{port}", protocol.to_ascii_lowercase());
    ObjectKey { resource: PORTS.into(), namespace: "".into(), name: name.into() }
}

fn claim(key: &ObjectKey, owner: &str, attempt: &Attempt<'_>, service: &Value) -> Result<Op, Status> {
    let (namespace, name) = owner.split_once('/').unwrap_or_default();
    let body = if key.is(id::IP_ADDRESSES) {
        let mut body = ip_address(&key.name, namespace, name);
        if let Some(meta) = body.get_mut("metadata").and_then(Value::as_object_mut) {
            meta.insert("uid".into(), Uid::random(&mut attempt.entropy.fork()).to_string().into());
            meta.insert("creationTimestamp".into(), text(service, "/metadata/creationTimestamp").into());
        }
        body
    } else {
        json!({
            "apiVersion": "allocation.shoal.local/v1", "kind": "Allocation",
            "metadata": { "name": &*key.name }, "owner": owner,
        })
    };
    let encoded = encode(&key.resource, &body).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Op { key: key.clone(), expect: Expect::Absent, action: encoded.into_action() })
}

fn taken(key: &ObjectKey, owner: &str) -> Status {
    let name = owner.split_once('/').map_or(owner, |(_, name)| name);
    let (field, why) = if key.is(id::IP_ADDRESSES) {
        ("spec.clusterIPs", format!("failed to allocate IP {}: provided IP is already allocated", key.name))
    } else {
        ("spec.ports[0].nodePort", "provided port is already allocated".to_owned())
    };
    let shown = key.name.rsplit('-').next().unwrap_or_default();
    let value =
        if field == "spec.clusterIPs" { json!([shown]) } else { shown.parse::<u16>().map_or(Value::Null, Value::from) };
    Status::invalid("", "Service", name, vec![Cause::invalid(field, &value, &why)])
}

fn random(attempt: &Attempt<'_>) -> u32 {
    let mut bytes = [0u8; 4];
    attempt.entropy.fill(&mut bytes);
    u32::from_le_bytes(bytes)
}
