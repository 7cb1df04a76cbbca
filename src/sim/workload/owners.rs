//! Users whose objects own each other: in chains, in circles, themselves; and who delete them in every way.

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::{NAMESPACE, User, pause};
use shoal_world::entropy::Rng;

/// Objects that may own each other.
const NAMES: u32 = 6;
/// Most owners of one.
const MOST_OWNERS: u32 = 3;

/// Makes owners and deletes them until the node dies.
pub async fn own_for_ever(user: User, mut rng: Rng) {
    loop {
        pause(&mut rng, 3_000).await;
        let name = format!("o{}", rng.random_range(0..NAMES));
        let answer = match rng.random_range(0..10) {
            0..3 => user.client.post(&collection(), json!({ "metadata": { "name": name } })).await,
            3..8 => {
                let owners = owners(&user, &mut rng).await;
                user.client.patch(&path(&name), json!({ "metadata": { "ownerReferences": owners } })).await
            }
            _ => {
                let policy = ["Background", "Foreground", "Orphan"].choose(&mut rng);
                user.client.delete(&path(&name), json!({ "propagationPolicy": policy })).await
            }
        };
        user.trace.note(format!("own {name}: {}", answer.code));
    }
}

/// References to some that are there now; they may be gone when the references are written.
async fn owners(user: &User, rng: &mut Rng) -> Vec<Value> {
    let mut owners = Vec::new();
    for _ in 0..rng.random_range(0..=MOST_OWNERS) {
        let name = format!("o{}", rng.random_range(0..NAMES));
        let blocks = rng.random_bool(0.8);
        let uid = user.client.get(&path(&name)).await.body.pointer("/metadata/uid").cloned();
        if let Some(uid) = uid.filter(|uid| owners.iter().all(|known: &Value| known.get("uid") != Some(uid))) {
            owners.push(json!({
                "apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": uid, "blockOwnerDeletion": blocks,
            }));
        }
    }
    owners
}

fn collection() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps")
}

fn path(name: &str) -> String {
    format!("{}/{name}", collection())
}
