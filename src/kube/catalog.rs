//! The catalog: every resource that is served, built in or defined by a CustomResourceDefinition, found by its path, by
//! group, version and kind, or by the key of an object. A catalog never changes; it is replaced whole.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

use futures::channel::oneshot;
use parking_lot::RwLock;
use ring::digest::{Context, SHA256, digest};
use serde::Deserialize;
use serde_json::Value;

use super::kinds::{self, SpecVersion};
use super::object::Object;
use super::resource::{Resource, TABLE, Verb};
use shoal_model::{ObjectKey, ResourceId, Revision, intern};

/// Three parts of a name: group, version, and plural or kind.
type Names = (&'static str, &'static str, &'static str);

/// What is served at one time.
#[derive(Default)]
pub struct Catalog {
    generation: u64,
    resources: Vec<Arc<Resource>>,
    by_path: HashMap<Names, usize>,
    by_kind: HashMap<Names, usize>,
    by_id: HashMap<(&'static str, &'static str), usize>,
}

impl Catalog {
    /// What is served without any definition.
    pub fn built_in() -> &'static Arc<Self> {
        static BUILT_IN: LazyLock<Arc<Catalog>> = LazyLock::new(|| Arc::new(Catalog::new(0, TABLE.clone())));
        &BUILT_IN
    }

    /// Of two resources that claim one name the first has it.
    fn new(generation: u64, resources: Vec<Arc<Resource>>) -> Self {
        let mut catalog = Self { generation, ..Self::default() };
        for (at, row) in resources.iter().enumerate() {
            // Keys that are read from now on share it.
            let _ = intern(&row.id.to_string());
            catalog.by_path.entry((row.id.group, row.version, row.id.plural)).or_insert(at);
            catalog.by_kind.entry((row.id.group, row.version, row.kind)).or_insert(at);
            let known = catalog.by_id.entry((row.id.group, row.id.plural)).or_insert(at);
            let is_stored = |at: usize| resources.get(at).is_some_and(|row| row.stored_as.is_none());
            if !is_stored(*known) && is_stored(at) {
                *known = at;
            }
        }
        Self { resources, ..catalog }
    }

    /// Which one it is: a newer one has a higher number.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Every resource, at each of its versions; the built-in ones first.
    pub fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    /// The resource at `/apis/<group>/<version>/<plural>` (`/api/v1/<plural>` for the empty group).
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.at(self.by_path.get(&(group, version, plural)))
    }

    /// The resource of a kind.
    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<&Arc<Resource>> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        self.at(self.by_kind.get(&(group, version, kind)))
    }

    /// A resource at the version that is stored.
    pub fn by_id(&self, id: ResourceId) -> Option<&Arc<Resource>> {
        self.by_names(id.group, id.plural)
    }

    /// A resource by its group and plural name, at the version that is stored.
    pub fn by_names(&self, group: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.at(self.by_id.get(&(group, plural)))
    }

    /// The resource that stores a key's objects.
    pub fn of_key(&self, key: &ObjectKey) -> Option<&Arc<Resource>> {
        let (group, plural) = key.group_plural();
        self.by_names(group, plural).filter(|row| row.stored_as.is_none())
    }

    /// Named groups, in the order of the resources.
    pub fn groups(&self) -> Vec<&'static str> {
        distinct(self.resources.iter().map(|row| row.id.group).filter(|group| !group.is_empty()))
    }

    /// Versions of a group, the preferred one first.
    pub fn versions_of(&self, group: &str) -> Vec<&'static str> {
        distinct(self.resources.iter().filter(|row| row.id.group == group).map(|row| row.version))
    }

    /// The resources of one group and version.
    pub fn served<'a>(&'a self, group: &'a str, version: &'a str) -> impl Iterator<Item = &'a Arc<Resource>> {
        self.resources.iter().filter(move |row| row.id.group == group && row.version == version)
    }

    /// A digest of the custom resources of one group and version, which changes whenever their discovery or OpenAPI
    /// documents do. It is equal on all nodes, and its cost does not depend on the size of the schemas.
    pub fn fingerprint(&self, group: &str, version: &str) -> Vec<u8> {
        let mut context = Context::new(&SHA256);
        for (row, custom) in self.served(group, version).filter_map(|row| Some((row, row.custom()?))) {
            context.update(&custom.spec.digest);
            context.update(&[u8::from(row.verbs.contains(&Verb::Create))]);
        }
        context.finish().as_ref().to_vec()
    }

    /// The built-in resources, and the custom resources of one group and version.
    pub(crate) fn narrowed(&self, group: &str, version: &str) -> Self {
        let custom = self.served(group, version).filter(|row| row.custom().is_some());
        Self::new(self.generation, TABLE.iter().chain(custom).cloned().collect())
    }

    fn at(&self, place: Option<&usize>) -> Option<&Arc<Resource>> {
        self.resources.get(*place?)
    }
}

fn distinct(names: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    let mut seen = Vec::new();
    for name in names {
        if !seen.contains(&name) {
            seen.push(name);
        }
    }
    seen
}

/// The catalog of now, shared by all who read it and by whoever follows the definitions.
pub struct SharedCatalog(RwLock<State>);

struct State {
    current: Arc<Catalog>,
    /// By the name of the definition.
    defined: BTreeMap<Arc<str>, Defined>,
}

struct Defined {
    revision: Revision,
    /// `None` if the definition is not established or cannot be decoded.
    served: Option<Served>,
}

/// An established definition.
struct Served {
    uid: String,
    spec: SpecVersion,
    /// Ends `spec`, also when it is dropped.
    end: oneshot::Sender<Revision>,
    is_terminating: bool,
    resources: Vec<Arc<Resource>>,
}

/// A definition without its `spec`.
#[derive(Deserialize)]
struct Outline {
    #[serde(default)]
    status: Value,
}

impl Default for SharedCatalog {
    fn default() -> Self {
        Self(RwLock::new(State { current: Arc::clone(Catalog::built_in()), defined: BTreeMap::new() }))
    }
}

impl SharedCatalog {
    /// What is served now. Whoever answers a request holds on to one.
    pub fn current(&self) -> Arc<Catalog> {
        Arc::clone(&self.0.read().current)
    }

    /// Takes over a version of a CustomResourceDefinition, unless a newer one is known. The catalog is replaced only if
    /// the `spec`, the `Established` condition or the deletion mark has changed.
    pub fn define(&self, definition: &Object) {
        let (name, revision) = (&definition.key.name, definition.revision);
        if self.knows(name, revision) {
            return;
        }
        let spec = established_spec(definition);
        // Schemas are compiled without the lock, so the work is repeated if an older version was taken over meanwhile.
        loop {
            let (base, update) = self.prepare(definition, spec.as_deref());
            let mut state = self.0.write();
            if state.knows(name, revision) {
                return;
            }
            if state.defined.get(name).map(|known| known.revision) == base {
                return state.update(definition, update);
            }
        }
    }

    /// Compares `definition` with the known version, whose revision is returned too, and builds what has changed.
    fn prepare(&self, definition: &Object, spec: Option<&str>) -> (Option<Revision>, Update) {
        let digest = spec.map(|spec| digest(&SHA256, spec.as_bytes()).as_ref().to_vec());
        let state = self.0.read();
        let known = state.defined.get(&definition.key.name);
        let base = known.map(|known| known.revision);
        let Some((spec, digest)) = spec.zip(digest) else { return (base, Update::Replace(None)) };
        let same = known.and_then(|known| known.served.as_ref());
        let same = same.filter(|known| known.uid == definition.uid() && known.spec.digest == digest);
        let same = same.map(|known| (known.spec.clone(), known.is_terminating));
        drop(state);
        let is_terminating = definition.is_terminating();
        let resources = |version: &SpecVersion| {
            let spec = serde_json::from_str(spec);
            spec.map(|spec| kinds::kinds_of(&spec, version, is_terminating)).unwrap_or_default()
        };
        let update = match same {
            Some((_, was_terminating)) if was_terminating == is_terminating => Update::Nothing,
            Some((version, _)) => Update::Verbs(resources(&version)),
            None => {
                let changed = (definition.meta.generation > Some(1)).then_some(definition.revision);
                let (spec, end) = SpecVersion::new(digest, changed);
                let resources = resources(&spec);
                Update::Replace(Some(Served { uid: definition.uid().to_owned(), spec, end, is_terminating, resources }))
            }
        };
        (base, update)
    }

    /// Whether this version of a definition, or a newer one, was taken over.
    pub fn knows(&self, name: &str, revision: Revision) -> bool {
        self.0.read().knows(name, revision)
    }

    /// Takes over that a definition is gone.
    pub fn undefine(&self, name: &str) {
        let mut state = self.0.write();
        if let Some(_ended_on_drop) = state.defined.remove(name).and_then(|known| known.served) {
            state.rebuild();
        }
    }
}

/// How a new version of a definition changes the resources that are served.
enum Update {
    Nothing,
    /// The deletion mark has changed, and with it the verbs of these resources. Their watches go on.
    Verbs(Vec<Arc<Resource>>),
    Replace(Option<Served>),
}

fn established_spec(definition: &Object) -> Option<String> {
    let Outline { status } = definition.decode().ok()?;
    let spec = definition.spec_text().ok()??;
    kinds::is_established(&serde_json::json!({ "status": status })).then_some(spec)
}

impl State {
    fn knows(&self, name: &str, revision: Revision) -> bool {
        self.defined.get(name).is_some_and(|known| known.revision >= revision)
    }

    fn update(&mut self, definition: &Object, update: Update) {
        let revision = definition.revision;
        let known = self.defined.entry(Arc::clone(&definition.key.name)).or_insert(Defined { revision, served: None });
        known.revision = revision;
        match (update, &mut known.served) {
            (Update::Nothing, _) | (Update::Replace(None) | Update::Verbs(_), None) => return,
            (Update::Verbs(resources), Some(served)) => {
                served.resources = resources;
                served.is_terminating = definition.is_terminating();
            }
            (Update::Replace(next), served) => {
                if let Some(previous) = std::mem::replace(served, next) {
                    // It fails only if no resource of the previous `spec` is in use.
                    let _ = previous.end.send(revision);
                }
            }
        }
        self.rebuild();
    }

    fn rebuild(&mut self) {
        let served = self.defined.values().filter_map(|defined| defined.served.as_ref());
        let resources = TABLE.iter().chain(served.flat_map(|served| &served.resources)).cloned().collect();
        self.current = Arc::new(Catalog::new(self.current.generation + 1, resources));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource::id;

    fn definition(revision: u64, established: bool, versions: &[&str]) -> Object {
        let version = |name: &&str| {
            let schema = json!({ "openAPIV3Schema": { "type": "object" } });
            json!({ "name": name, "served": true, "storage": *name == versions[0], "schema": schema })
        };
        let status = if established { "True" } else { "False" };
        let body = json!({
            "metadata": { "name": "widgets.example.com" },
            "spec": {
                "group": "example.com", "scope": "Cluster", "names": { "plural": "widgets", "kind": "Widget" },
                "versions": versions.iter().map(version).collect::<Vec<_>>(),
            },
            "status": { "conditions": [{ "type": "Established", "status": status }] },
        });
        let key = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", "widgets.example.com");
        Object::new(key, Revision(revision), body.to_string().into()).unwrap()
    }

    #[test]
    fn a_definition_is_served_while_it_is_established_and_an_older_version_changes_nothing() {
        let shared = SharedCatalog::default();
        let served = || shared.current().versions_of("example.com").len();
        for (revision, established, versions, expect) in
            [(5, false, &["v1"][..], 0), (7, true, &["v1", "v2"], 2), (6, true, &["v1"], 2), (8, true, &["v1"], 1)]
        {
            shared.define(&definition(revision, established, versions));
            assert_eq!(served(), expect, "{revision}");
        }
        let before = shared.current().generation();
        shared.undefine("widgets.example.com");
        assert_eq!(served(), 0);
        assert!(shared.current().generation() > before);
    }

    #[test]
    fn versions_are_ranked_as_kubernetes_ranks_them() {
        let ranked = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "foo1", "foo10"];
        let mut written = ranked;
        written.reverse();
        let shared = SharedCatalog::default();
        shared.define(&definition(1, true, &written));
        assert_eq!(shared.current().versions_of("example.com"), ranked);
    }
}
