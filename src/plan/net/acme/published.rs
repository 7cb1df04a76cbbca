//! The ConfigMap through which the proxies of all nodes receive the pending challenges.

use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;

use super::stored::{ChallengeKind, NAMESPACE, Order};
use crate::{Command, Selection, Snapshot, write};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_route::table::AcmeChallenges;

const NAME: &str = "shoal-acme-challenges";
const ENTRY: &str = "challenges.json";

/// Selects the ConfigMap. It exists only while a challenge is pending.
pub const CONFIG_MAP: Selection = Selection::of(id::CONFIG_MAPS).within(NAMESPACE).named(NAME);

/// The key of the ConfigMap.
pub fn key() -> ObjectKey {
    ObjectKey::new(id::CONFIG_MAPS, NAMESPACE, NAME)
}

/// The challenges that every proxy must answer. If the ConfigMap is damaged, there are none until the leader repairs it.
pub fn challenges(snapshot: &Snapshot) -> AcmeChallenges {
    let json = snapshot.get(&key()).and_then(|object| object.typed::<ConfigMap>().ok()?.data?.remove(ENTRY));
    json.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default()
}

/// Adds the challenges of an order.
pub(super) fn add(all: &mut AcmeChallenges, order: &Order) {
    for challenge in &order.challenges {
        let response = challenge.key_authorization.clone();
        match order.kind {
            ChallengeKind::Http01 => all.http.insert(challenge.token.clone(), response),
            ChallengeKind::TlsAlpn01 => all.tls_alpn.insert(challenge.host.clone(), response),
        };
    }
}

/// Whether `all` has every challenge of an order.
pub(super) fn contains(all: &AcmeChallenges, order: &Order) -> bool {
    order.challenges.iter().all(|challenge| {
        let response = match order.kind {
            ChallengeKind::Http01 => all.http.get(&challenge.token),
            ChallengeKind::TlsAlpn01 => all.tls_alpn.get(&challenge.host),
        };
        response == Some(&challenge.key_authorization)
    })
}

/// The write that makes the ConfigMap equal to `wanted`, if it differs.
pub(super) fn update(snapshot: &Snapshot, wanted: &AcmeChallenges) -> Option<Command> {
    let stored = snapshot.get(&key());
    if *wanted == AcmeChallenges::default() {
        return stored.filter(|object| !object.is_terminating()).map(|object| write::delete(object));
    }
    let body = json!({ "metadata": { "name": NAME }, "data": { ENTRY: json!(wanted).to_string() } });
    match stored {
        None => Some(Command::Create { resource: id::CONFIG_MAPS, namespace: NAMESPACE.to_owned(), body }),
        Some(object) => (challenges(snapshot) != *wanted).then(|| write::patch(object, body)),
    }
}
