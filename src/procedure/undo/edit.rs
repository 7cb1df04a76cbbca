//! An update, reduced to the fields that it changed. Reverting it is a three-way merge with the current object.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::resources::text;
use shoal_model::CollectTree as _;

/// The field that identifies the items of a list, such as containers, variables and volumes. Other lists are atomic.
const ITEM_KEY: &str = "name";
/// Maximum length of a displayed path, without the ellipsis.
const MAX_PATH_BYTES: usize = 512;
/// Stands for a value of a Secret.
const HIDDEN: &str = "(hidden)";
/// Annotations that tools maintain, and requests for one reconciliation. Reverting a request would only send another.
const IGNORED_ANNOTATIONS: [&str; 9] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "argocd.argoproj.io/application-set-refresh",
    "argocd.argoproj.io/hydrate",
    "argocd.argoproj.io/refresh",
    "notified.notifications.argoproj.io",
    "reconcile.fluxcd.io/forceAt",
    "reconcile.fluxcd.io/requestedAt",
    "reconcile.fluxcd.io/resetAt",
];

/// Two sparse copies of an object. A field that is in neither did not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    pub before: Value,
    pub after: Value,
}

/// One changed field, for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditedField {
    /// Such as `spec.template.spec.containers[web].image`.
    pub path: String,
    /// `None` if the field was added.
    pub before: Option<Value>,
    /// `None` if the field was removed.
    pub after: Option<Value>,
    /// Whether the values were replaced by a placeholder.
    pub hidden: bool,
}

/// The result of [`Edit::revert`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reverted {
    /// The object with the earlier values, also in the fields that conflict.
    pub object: Value,
    /// The paths of the edit that were changed again later.
    pub conflicts: Vec<String>,
}

/// The levels of an object that have fields which the server or kubectl maintains.
#[derive(Clone, Copy)]
enum Level {
    Root,
    /// The root of an Argo CD Application. Its controller sets and removes `operation` for each sync, so reverting that
    /// field would sync and prune to an earlier commit.
    Application,
    Metadata,
    Annotations,
    Other,
}

type Side<'a> = Option<&'a Value>;

impl Edit {
    /// Returns `None` if only the status or bookkeeping differs.
    pub fn between(old: &Value, new: &Value) -> Option<Self> {
        let is_application =
            text(new, "/kind") == "Application" && text(new, "/apiVersion").starts_with("argoproj.io/");
        let root = if is_application { Level::Application } else { Level::Root };
        let (before, after) = prune_maps(root, Some(old), Some(new))?;
        Some(Self { before, after })
    }

    /// Lists at most `limit` changed fields.
    pub fn fields(&self, limit: usize) -> Vec<EditedField> {
        let mut found = Vec::new();
        flatten("", Some(&self.before), Some(&self.after), limit, &mut found);
        found
    }

    /// Takes the edit out of `current`. Later changes to other fields stay.
    pub fn revert(&self, current: &Value) -> Reverted {
        let mut conflicts = Vec::new();
        let object = merge("", Some(&self.before), Some(&self.after), Some(current), &mut conflicts);
        Reverted { object: object.unwrap_or_default(), conflicts }
    }
}

impl EditedField {
    /// Hides the values of a Secret's field, unless it cannot hold secret data. Annotations can: tools copy data there.
    pub fn hide_secret(&mut self) {
        let public = ["metadata.labels", "metadata.finalizers", "metadata.ownerReferences", "immutable"];
        self.hidden = !public.iter().any(|prefix| self.path.starts_with(prefix));
        if self.hidden {
            self.before.iter_mut().chain(&mut self.after).for_each(|value| *value = HIDDEN.into());
        }
    }
}

impl Level {
    /// The level of a field, or `None` if it is ignored.
    fn of(self, field: &str) -> Option<Self> {
        match (self, field) {
            (Self::Root, "status" | "apiVersion" | "kind")
            | (Self::Metadata, "resourceVersion" | "generation" | "managedFields")
            | (Self::Application, "operation") => None,
            (Self::Application, _) => Self::Root.of(field),
            (Self::Annotations, _) if IGNORED_ANNOTATIONS.contains(&field) => None,
            (Self::Root, "metadata") => Some(Self::Metadata),
            (Self::Metadata, "annotations") => Some(Self::Annotations),
            _ => Some(Self::Other),
        }
    }
}

/// The differing parts of two values, or `None` if there are none.
fn prune(level: Level, old: Side<'_>, new: Side<'_>) -> Option<(Option<Value>, Option<Value>)> {
    let both = |(before, after)| (Some(before), Some(after));
    match (level, old, new) {
        (Level::Annotations, ..) | (_, Some(Value::Object(_)), Some(Value::Object(_))) => {
            prune_maps(level, old, new).map(both)
        }
        _ if old == new => None,
        (_, Some(Value::Array(old)), Some(Value::Array(new))) if has_same_items(old, new) => {
            Some(both(prune_items(old, new)))
        }
        _ => Some((old.cloned(), new.cloned())),
    }
}

fn prune_maps(level: Level, old: Side<'_>, new: Side<'_>) -> Option<(Value, Value)> {
    let mut before = Map::new();
    let mut after = Map::new();
    let kept = fields(old).map(|(name, value)| (name, Some(value), child(new, name)));
    let added = fields(new).filter(|(name, _)| child(old, name).is_none());
    for (name, old, new) in kept.chain(added.map(|(name, value)| (name, None, Some(value)))) {
        if let Some((old, new)) = level.of(name).and_then(|level| prune(level, old, new)) {
            before.extend(old.map(|value| (name.clone(), value)));
            after.extend(new.map(|value| (name.clone(), value)));
        }
    }
    (!before.is_empty() || !after.is_empty()).then(|| (before.into(), after.into()))
}

fn prune_items(old: &[Value], new: &[Value]) -> (Value, Value) {
    let changed = old.iter().zip(new).filter_map(|(old, new)| {
        let (mut before, mut after) = prune_maps(Level::Other, Some(old), Some(new))?;
        for item in [&mut before, &mut after] {
            item.as_object_mut()?.insert(ITEM_KEY.to_owned(), old.get(ITEM_KEY)?.clone());
        }
        Some((before, after))
    });
    let (before, after): (Vec<Value>, Vec<Value>) = changed.unzip();
    (before.into(), after.into())
}

fn has_same_items(old: &[Value], new: &[Value]) -> bool {
    old.iter().map(item_name).eq(new.iter().map(item_name)) && by_name(old).is_some()
}

fn flatten(path: &str, before: Side<'_>, after: Side<'_>, limit: usize, found: &mut Vec<EditedField>) {
    if before == after || found.len() >= limit {
        return;
    }
    let known = found.len();
    // An item that was added or removed is one field.
    let is_whole_item = path.ends_with(']') && (before.is_none() || after.is_none());
    if !is_whole_item && [before, after].into_iter().flatten().all(Value::is_object) {
        for name in names([before, after]) {
            flatten(&field_path(path, name), child(before, name), child(after, name), limit, found);
        }
    } else if let (false, Some(old), Some(new)) = (is_whole_item, named_items(before), named_items(after)) {
        for name in old.keys().chain(new.keys()).collect_tree::<BTreeSet<_>>() {
            flatten(&item_path(path, name), old.get(name).copied(), new.get(name).copied(), limit, found);
        }
    }
    if found.len() == known {
        found.push(EditedField {
            path: path.to_owned(),
            before: before.cloned(),
            after: after.cloned(),
            hidden: false,
        });
    }
}

/// The value of one field after the revert.
fn merge(
    path: &str,
    before: Side<'_>,
    after: Side<'_>,
    current: Side<'_>,
    conflicts: &mut Vec<String>,
) -> Option<Value> {
    if before == after || current == before {
        return current.cloned();
    }
    if current == after {
        return before.cloned();
    }
    // The server drops an empty map or list, so an absent one equals it. Otherwise the field was removed later.
    if current.is_some() || after.is_none_or(is_empty) || before.is_none_or(is_empty) {
        let merged = if [before, after, current].into_iter().flatten().all(Value::is_object) {
            Some(merge_maps(path, before, after, current, conflicts))
        } else {
            merge_items(path, before, after, current, conflicts)
        };
        if let Some(merged) = merged {
            return Some(merged).filter(|merged| current.is_some() || !is_empty(merged));
        }
    }
    conflicts.push(path.to_owned());
    before.cloned()
}

fn merge_maps(path: &str, before: Side<'_>, after: Side<'_>, current: Side<'_>, conflicts: &mut Vec<String>) -> Value {
    let merged = names([before, after, current]).into_iter().filter_map(|name| {
        let [before, after, current] = [before, after, current].map(|side| child(side, name));
        Some((name.to_owned(), merge(&field_path(path, name), before, after, current, conflicts)?))
    });
    merged.collect_tree::<Map<_, _>>().into()
}

/// Returns `None` if the lists are atomic, or if the edit changed the order of the items.
fn merge_items(
    path: &str,
    before: Side<'_>,
    after: Side<'_>,
    current: Side<'_>,
    conflicts: &mut Vec<String>,
) -> Option<Value> {
    let old = named_items(before)?;
    let new = named_items(after)?;
    let live = named_items(current)?;
    let kept_before = item_names(before).filter(|name| new.contains_key(name));
    if !kept_before.eq(item_names(after).filter(|name| old.contains_key(name))) {
        return None;
    }
    // Order matters, for example among variables: a removed item returns to its former position.
    let mut missing = item_names(before).enumerate().filter(|(_, name)| !live.contains_key(name)).peekable();
    let mut order = Vec::new();
    for name in item_names(current) {
        while let Some((_, removed)) = missing.next_if(|(position, _)| *position <= order.len()) {
            order.push(removed);
        }
        order.push(name);
    }
    order.extend(missing.map(|(_, name)| name));
    let merged = order.into_iter().filter_map(|name| {
        let [before, after, current] = [&old, &new, &live].map(|items| items.get(name).copied());
        let path = item_path(path, name);
        // An item that the edit added or removed is reverted as a whole.
        if before.is_some() != after.is_some() && current != before && current != after {
            conflicts.push(path);
            return before.cloned();
        }
        merge(&path, before, after, current, conflicts)
    });
    Some(merged.collect())
}

fn fields(value: Side<'_>) -> impl Iterator<Item = (&String, &Value)> {
    value.and_then(Value::as_object).into_iter().flatten()
}

fn child<'a>(value: Side<'a>, name: &str) -> Side<'a> {
    value?.get(name)
}

fn names<const N: usize>(sides: [Side<'_>; N]) -> BTreeSet<&str> {
    sides.into_iter().flat_map(fields).map(|(name, _)| name.as_str()).collect_tree()
}

fn item_name(item: &Value) -> Option<&str> {
    item.get(ITEM_KEY)?.as_str()
}

fn item_names(list: Side<'_>) -> impl Iterator<Item = &str> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(item_name)
}

/// The items of a list that may be absent. `None` if it is no list, or atomic.
fn named_items(list: Side<'_>) -> Option<BTreeMap<&str, &Value>> {
    list.map_or_else(|| Some(BTreeMap::new()), |list| by_name(list.as_array()?))
}

fn by_name(items: &[Value]) -> Option<BTreeMap<&str, &Value>> {
    let named: BTreeMap<_, _> = items.iter().map(|item| Some((item_name(item)?, item))).collect::<Option<_>>()?;
    (named.len() == items.len()).then_some(named)
}

fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
}

fn field_path(path: &str, name: &str) -> String {
    match path {
        "" => shorten(name.to_owned()),
        _ if name.contains(['.', '/']) => item_path(path, name),
        _ => shorten(format!("{path}.{name}")),
    }
}

fn item_path(path: &str, name: &str) -> String {
    shorten(format!("{path}[{name}]"))
}

fn shorten(mut path: String) -> String {
    if path.len() > MAX_PATH_BYTES {
        path.truncate(path.floor_char_boundary(MAX_PATH_BYTES));
        path.push('…');
    }
    path
}
