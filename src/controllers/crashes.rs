//! Decides which objects a controller skips, because it crashed repeatedly while it handled them.
//!
//! The replicas merge their lists of crashes. Each forgets a crash by the same rule, so a removal needs no message.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::select;

/// A new value of this annotation makes the controllers try a skipped object again.
pub const RETRY: &str = "shoal.dev/retry";
/// One crash can be chance, such as a failed allocation.
const CRASHES_BEFORE_SKIP: usize = 2;
/// How long a crash counts, unless it belongs to a skip of an object that still exists.
const WINDOW: Duration = Duration::from_hours(1);
/// This many crashes within [`WINDOW`] show that skips do not help: the controller may read the cause for every key.
const CRASHES_BEFORE_PAUSE: usize = 10;
const PAUSE: Duration = Duration::from_mins(15);
/// Beyond this, the oldest crashes are forgotten.
const MAX_CRASHES: usize = 512;
/// The part of [`RETRY`] that is compared, in characters.
const MAX_RETRY_CHARS: usize = 64;

/// The work that a controller is doing. It displays as one line, without allocating.
#[derive(Clone, Copy)]
pub struct ControllerWork<'a> {
    pub controller: &'a str,
    /// `None` for several objects at once.
    pub key: Option<&'a ObjectKey>,
    /// `None` if the key has no object.
    pub object: Option<&'a Object>,
}

/// The stored form of [`ControllerWork`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CrashedWork {
    pub controller: String,
    pub key: Option<ObjectKey>,
    /// The object's UID and [`RETRY`], so that neither an autoscaler nor a deletion ends a skip. Empty without an object.
    version: String,
}

/// The known crashes, each with the time at which its node recorded it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashList(BTreeSet<(Timestamp, CrashedWork)>);

struct ObjectVersion<'a>(Option<&'a Object>);

impl fmt::Display for ControllerWork<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.controller)?;
        let Some(ObjectKey { resource, namespace, name }) = self.key else { return Ok(()) };
        write!(out, "\0{}\0{namespace}\0{name}\0{}", &**resource, ObjectVersion(self.object))
    }
}

impl fmt::Display for ObjectVersion<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(object) = self.0 else { return Ok(()) };
        let retry = select::annotation(object, RETRY).unwrap_or_default();
        write!(out, "{} {retry:.MAX_RETRY_CHARS$}", object.uid())
    }
}

impl CrashedWork {
    /// Reads the line of a [`ControllerWork`]. Returns `None` if it lacks its newline or a field.
    pub fn parse(line: &str) -> Option<Self> {
        match line.strip_suffix('\n')?.splitn(5, '\0').collect::<Vec<_>>()[..] {
            [controller] => Some(Self { controller: controller.to_owned(), key: None, version: String::new() }),
            [controller, resource, namespace, name, version] => {
                let key = ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() };
                Some(Self { controller: controller.to_owned(), key: Some(key), version: version.to_owned() })
            }
            _ => None,
        }
    }

    /// Whether `object`, which the key has now, is the version that crashed the controller.
    pub fn is_version(&self, object: Option<&Object>) -> bool {
        self.version == ObjectVersion(object).to_string()
    }

    /// The text of the alarm and the event of a skip.
    pub fn describe_skip(&self) -> String {
        format!(
            "{} skips {}, because it crashed repeatedly on that object; correct the object and give its \
             annotation {RETRY} a new value, or delete it if you do not need it",
            self.controller,
            self.key.as_ref().map_or_default(ToString::to_string),
        )
    }
}

impl CrashList {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn record(&mut self, at: Timestamp, work: CrashedWork) {
        self.0.insert((at, work));
        if self.0.len() > MAX_CRASHES {
            self.0.pop_first();
        }
    }

    pub fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(at, work)| self.record(at, work));
    }

    /// Whether the controller must not do `work`.
    pub fn skips(&self, work: ControllerWork<'_>) -> bool {
        let is_same = |crashed: &&CrashedWork| {
            crashed.key.as_ref() == work.key && crashed.controller == work.controller && crashed.is_version(work.object)
        };
        work.key.is_some() && self.works().filter(is_same).count() >= CRASHES_BEFORE_SKIP
    }

    /// Whether `controller` crashed on several objects at once. It then takes them singly, so that a crash names one.
    pub fn isolates(&self, controller: &str) -> bool {
        self.works().any(|crashed| crashed.key.is_none() && crashed.controller == controller)
    }

    /// The work that is skipped while its object keeps its version.
    pub fn skipped(&self) -> BTreeSet<&CrashedWork> {
        let is_repeated =
            |work: &&CrashedWork| self.works().filter(|other| other == work).count() >= CRASHES_BEFORE_SKIP;
        let paused = self.paused();
        self.works()
            .filter(|work| work.key.is_some() && !paused.contains_key(&work.controller))
            .filter(is_repeated)
            .collect_tree()
    }

    /// The controllers that must do nothing, each with the end of its pause.
    pub fn paused(&self) -> BTreeMap<String, Timestamp> {
        let mut recent: BTreeMap<&String, (Timestamp, usize)> = BTreeMap::new();
        for (at, work) in self.0.iter().rev() {
            let (latest, count) = recent.entry(&work.controller).or_insert((*at, 0));
            *count += usize::from(latest.since(*at) < WINDOW);
        }
        let paused = recent.into_iter().filter(|(_, (_, count))| *count >= CRASHES_BEFORE_PAUSE);
        paused.map(|(controller, (latest, _))| (controller.clone(), latest + PAUSE)).collect_tree()
    }

    /// Forgets the crashes that are older than an hour, except for those of `active` skips. The end of a pause forgets
    /// all crashes of its controller, because they may name innocent objects.
    pub fn expire(&mut self, now: Timestamp, active: &[&CrashedWork]) {
        let paused = self.paused();
        self.0.retain(|(at, work)| match paused.get(&work.controller) {
            Some(end) => now < *end,
            None => now.since(*at) < WINDOW || active.contains(&work),
        });
    }

    fn works(&self) -> impl Iterator<Item = &CrashedWork> {
        self.0.iter().map(|(_, work)| work)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::Revision;

    fn object(uid: &str, generation: u64, retry: &str) -> Object {
        let body = json!({ "metadata": { "uid": uid, "generation": generation, "annotations": { RETRY: retry } } });
        Object::read(ObjectKey::new(id::DEPLOYMENTS, "shop", "web"), Revision(1), body.to_string().into())
    }

    fn work(object: &Object) -> ControllerWork<'_> {
        ControllerWork { controller: "a", key: Some(&object.key), object: Some(object) }
    }

    fn crashed(at: i64, work: ControllerWork<'_>) -> CrashList {
        CrashList([(Timestamp(at), CrashedWork::parse(&format!("{work}\n")).unwrap())].into())
    }

    #[test]
    fn crashes_skip_one_version_in_one_controller() {
        let poison = object("u", 1, "\0\n");
        let mut list = crashed(1, work(&poison));
        list.merge(list.clone());
        assert!(!list.skips(work(&poison)), "a crash that another node repeats counts once");
        list.merge(crashed(2, work(&poison)));
        assert!(list.skips(work(&poison)) && list.skips(work(&object("u", 2, "\0\n"))));
        assert!(!list.skips(ControllerWork { controller: "b", ..work(&poison) }));
        for changed in [object("new", 1, "\0\n"), object("u", 1, "1")] {
            assert!(!list.skips(work(&changed)));
        }
    }

    #[test]
    fn crashes_of_a_batch_skip_nothing() {
        let batch = ControllerWork { controller: "a", key: None, object: None };
        let mut list = crashed(1, batch);
        list.merge(crashed(2, batch));
        assert!(list.isolates("a") && !list.isolates("b"));
        assert!(!list.skips(batch) && list.skipped().is_empty());
    }

    #[test]
    fn crashes_expire_unless_their_skip_is_active() {
        let stored = r#"[[1,{"controller":"a","key":{"resource":"deployments.apps","namespace":"shop","name":"web"},"version":"u "}]]"#;
        let poison = object("u", 1, "");
        let mut list: CrashList = serde_json::from_str(stored).unwrap();
        list.merge(crashed(2, work(&poison)));
        list.expire(Timestamp(3), &[]);
        list.expire(Timestamp(3) + WINDOW, &Vec::from_iter(list.clone().skipped()));
        assert!(list.skips(work(&poison)));
        list.expire(Timestamp(3) + WINDOW, &[]);
        assert!(list.is_empty());
    }

    #[test]
    fn crashes_on_one_object_after_another_pause_the_controller_and_blame_none() {
        let mut list = CrashList::default();
        for at in 0..10 {
            assert!(list.paused().is_empty());
            list.merge(crashed(at, work(&object(&(at / 2).to_string(), 1, ""))));
        }
        list.expire(Timestamp(8) + PAUSE, &[]);
        assert_eq!(list.paused(), [("a".to_owned(), Timestamp(9) + PAUSE)].into());
        assert!(list.skipped().is_empty());
        list.expire(Timestamp(9) + PAUSE, &[]);
        assert!(list.is_empty());
    }
}
