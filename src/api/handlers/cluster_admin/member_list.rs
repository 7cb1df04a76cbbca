//! The members of the cluster as JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use shoal_mesh::member::{Life, Member, View};

/// Members as JSON: `{"me", "localHealth", "items": [...]}`, by name. Times are RFC 3339, round trips microseconds.
pub fn members(view: &View) -> Value {
    let items: Vec<Value> = view.members.values().map(member).collect();
    json!({ "me": &*view.me.0, "localHealth": view.local_health, "items": items })
}

/// Counts the members by state.
pub fn count_members(view: &View) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for member in view.members.values() {
        *counts.entry(state(member.life).to_owned()).or_default() += 1;
    }
    counts
}

fn member(member: &Member) -> Value {
    let meta = &member.meta;
    json!({
        "name": &*member.node.0,
        "state": state(member.life),
        "since": member.since.rfc3339_micro(),
        "generation": member.generation,
        "incarnation": member.incarnation,
        "roundTripMicros": member.round_trip.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        "version": meta.release_version(),
        "commit": meta.commit(),
        "protocol": meta.protocol,
        "role": meta.role,
        "addresses": meta.addresses,
        "zone": meta.zone,
        "podCIDR": meta.pod_cidr,
        "capacityMillicores": meta.capacity_millicores,
        "capacityBytes": meta.capacity_bytes,
        "loadMillicores": meta.load_millicores,
    })
}

/// A life as it is written: `alive`, `suspect`, `dead`, `left`.
fn state(life: Life) -> &'static str {
    match life {
        Life::Alive => "alive",
        Life::Suspect => "suspect",
        Life::Dead => "dead",
        Life::Left => "left",
    }
}
