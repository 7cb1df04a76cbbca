//! Detection of hot loops: a controller that makes the same write again and again, because something keeps undoing it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use serde_json::Value;

use crate::{Command, Plan, Snapshot, write};
use shoal_model::{ObjectKey, Timestamp};

/// The time in which plans are counted, and for which a key stays slowed after its last repeat.
const WINDOW: Duration = Duration::from_secs(30);
/// Plans of a key in a window that are not even compared.
const UNCOMPARED: u32 = 10;
/// Repeats in a window from which on a key is slowed.
const REPEATS: u32 = 30;
/// Time between two repeats of a slowed key. A plan that is new never waits.
const PAUSE: Duration = Duration::from_secs(2);
/// Most keys that are counted in a window.
const MAX_KEYS: usize = 4096;

/// The recent plans of one controller.
#[derive(Debug, Default)]
pub struct Fights {
    window_start: Timestamp,
    recent: BTreeMap<ObjectKey, Recent>,
    /// When each slowed key last repeated itself.
    slowed: BTreeMap<ObjectKey, Timestamp>,
}

#[derive(Debug, Default)]
struct Recent {
    plans: u32,
    repeats: u32,
    /// By verb: a fight may take turns with writes of the status.
    last: BTreeMap<&'static str, u64>,
}

impl Fights {
    /// How long the plan must wait. The one with which a key becomes slowed gets a warning event.
    pub fn wait(&mut self, key: &ObjectKey, plan: &mut Plan, snapshot: &Snapshot, now: Timestamp) -> Duration {
        if now.since(self.window_start) >= WINDOW {
            self.window_start = now;
            self.slowed.retain(|_, last| now.since(*last) < WINDOW);
            self.recent.retain(|key, _| self.slowed.contains_key(key));
        }
        if !self.repeats_too_often(key, plan, snapshot) {
            return Duration::ZERO;
        }
        let wait = self.slowed.get(key).map_or(Duration::ZERO, |last| (*last + PAUSE).since(now));
        if wait.is_zero() && self.slowed.insert(key.clone(), now).is_none() {
            let why = "Another writer keeps reverting the controller's changes to this object; the controller now retries \
                 at a lower rate";
            plan.commands
                .splice(..0, snapshot.get(key).map(|object| write::event(object, true, "ControllerSlowed", why)));
        }
        wait
    }

    /// One of the keys that are slowed.
    pub fn slowed(&self, now: Timestamp) -> Option<&ObjectKey> {
        self.slowed.keys().find(|key| self.slowed_for(key, now).is_some())
    }

    /// For how long a key counts as slowed if it repeats nothing more.
    pub fn slowed_for(&self, key: &ObjectKey, now: Timestamp) -> Option<Duration> {
        Some((*self.slowed.get(key)? + WINDOW).since(now)).filter(|left| !left.is_zero())
    }

    fn repeats_too_often(&mut self, key: &ObjectKey, plan: &Plan, snapshot: &Snapshot) -> bool {
        let is_counted = self.recent.len() < MAX_KEYS || self.recent.contains_key(key);
        let write = plan.commands.iter().rfind(|one| !matches!(one, Command::Event { .. } | Command::Bind { .. }));
        let Some(write) = write.filter(|_| is_counted) else { return false };
        let recent = self.recent.entry(key.clone()).or_default();
        recent.plans = recent.plans.saturating_add(1);
        if recent.plans <= UNCOMPARED {
            return false;
        }
        let print = fingerprint(write, key, snapshot);
        let repeats = recent.last.insert(write.name(), print) == Some(print);
        recent.repeats = recent.repeats.saturating_add(repeats.into());
        repeats && recent.repeats >= REPEATS
    }
}

/// What a write does, without versions and generated names. A creation is new where its owner has made progress:
/// by its status, or by another burst of objects that stay.
fn fingerprint(write: &Command, subject: &ObjectKey, snapshot: &Snapshot) -> u64 {
    let content = |mut body: Value| {
        if let Some(meta) = body.get_mut("metadata").and_then(Value::as_object_mut) {
            let generated = meta.contains_key("generateName");
            meta.retain(|field, _| {
                !(field == "resourceVersion" || field == "generation" || generated && field == "name")
            });
        }
        body.to_string()
    };
    let mut hasher = DefaultHasher::new();
    match write {
        Command::Update { key, body, .. } | Command::Patch { key, body, .. } | Command::Apply { key, body, .. } => {
            (key, content(body.clone())).hash(&mut hasher);
        }
        Command::Create { body, .. } => {
            content(body.clone()).hash(&mut hasher);
            if let Some(owner) = snapshot.get(subject) {
                let alive = snapshot.owned_by(owner.uid()).filter(|one| !one.is_ended_pod() && !one.is_terminating());
                (owner.value().ok().map(content), alive.count() / write::BURST).hash(&mut hasher);
            }
        }
        Command::Delete { key, .. } => key.hash(&mut hasher),
        Command::Bind { .. } | Command::Event { .. } => {}
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::object::Object;
    use shoal_kube::resource::id;
    use shoal_model::Revision;

    const START: Timestamp = Timestamp(1_795_132_800_000_000);

    /// Offers a plan every 10 ms for a minute; how many passed, and whether the key is named then.
    fn check(body: impl Fn(u64) -> Value, expect: (usize, bool)) {
        let (mut snapshot, mut fights) = (Snapshot::default(), Fights::default());
        let key = ObjectKey::new(id::PODS, "default", "a");
        let pod = json!({ "metadata": { "name": "a", "uid": "a" }, "spec": { "containers": [] } });
        snapshot.put(Object::new(key.clone(), Revision(1), pod.to_string().into()).unwrap().into());
        let passed = (0..6000).filter(|nth| {
            let mut plan = Plan::of(vec![Command::Patch { key: key.clone(), subresource: None, body: body(*nth) }]);
            fights.wait(&key, &mut plan, &snapshot, START + Duration::from_millis(nth * 10)).is_zero()
        });
        assert_eq!((passed.count(), fights.slowed(START + WINDOW * 2).is_some()), expect);
        assert_eq!(fights.slowed(START + WINDOW * 3), None);
    }

    #[test]
    fn the_same_write_is_slowed_and_progress_is_not() {
        check(|nth| json!({ "metadata": { "resourceVersion": nth }, "spec": 1 }), (70, true));
        check(|nth| json!({ "spec": nth }), (6000, false));
    }
}
