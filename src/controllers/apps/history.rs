//! ControllerRevisions: the templates that a stateful set or daemon set has had, in the form that `kubectl rollout` reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::workload;
use shoal_kube::json::{at, number};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _};
use shoal_plan::{Command, Snapshot, write};
use shoal_plan::{owner, select};

/// The label by which a pod names its revision.
pub(super) const REVISION_LABEL: &str = "controller-revision-hash";
/// Longest part of a set's name in that of a revision, which has to be a label's value.
const STEM_BYTES: usize = 52;

/// One template of a set.
pub(super) struct TemplateRevision {
    object: Arc<Object>,
    number: i64,
    /// What its pods have in [`REVISION_LABEL`]: the revision's name for a stateful set, its hash for a daemon set.
    pub id: String,
    pub template: Value,
}

/// The revisions of a set.
pub(super) struct Revisions {
    /// That of the template in the set's spec.
    pub newest: TemplateRevision,
    /// Oldest first.
    older: Vec<TemplateRevision>,
}

impl Revisions {
    /// Reads them. `None` where the set's template is not the newest revision yet: `commands` then get what makes it so.
    pub(super) fn sync(
        set: &Object,
        selector: &LabelSelector,
        snapshot: &Snapshot,
        commands: &mut Vec<Command>,
    ) -> Result<Option<Self>, DecodeError> {
        let claim = owner::claim(set, selector, id::CONTROLLER_REVISIONS, snapshot)?;
        if !claim.commands.is_empty() {
            commands.extend(claim.commands);
            return Ok(None);
        }
        let readable = claim.owned.into_iter().filter(|one| one.is_readable());
        let mut older = readable.map(|one| read(set, one)).collect::<Result<Vec<_>, _>>()?;
        older.shared_sort_by_key(|one| one.number);
        let (highest, template) = (older.last().map_or(0, |one| one.number), workload::template(set)?);
        let current = |template: &Value| shoal_kube::default::current_template(template.clone());
        let equivalent = || older.iter().rposition(|one| current(&one.template) == current(&template));
        match older.iter().rposition(|one| one.template == template).or_else(equivalent).map(|at| older.remove(at)) {
            Some(newest) if newest.number == highest => return Ok(Some(Self { newest, older })),
            Some(undone) => {
                let mut body = undone.object.value()?;
                write::set(&mut body, "revision", highest.saturating_add(1).into());
                commands.push(write::replace(&undone.object, None, body));
            }
            None => commands.push(create(set, template, highest.saturating_add(1), snapshot)?),
        }
        Ok(None)
    }

    /// The revision with this id; the newest where there is none.
    pub(super) fn or_newest(&self, id: Option<&str>) -> &TemplateRevision {
        self.older.iter().find(|one| Some(one.id.as_str()) == id).unwrap_or(&self.newest)
    }

    /// Deletes the oldest revisions beyond `limit`, of those that no pod has and that are not `current`.
    pub(super) fn trim(&self, limit: Option<i32>, pods: &[Arc<Object>], current: &str) -> Vec<Command> {
        let live: BTreeSet<&str> =
            pods.iter().filter_map(|pod| select::label(pod, REVISION_LABEL)).chain([current]).collect_tree();
        let spent = self.older.iter().rev().filter(|one| !live.contains(one.id.as_str()));
        write::delete_all(spent.skip(usize::try_from(limit.unwrap_or(10)).unwrap_or(usize::MAX)).map(|one| &one.object))
    }
}

impl TemplateRevision {
    /// A pod of this revision, without a name.
    pub(super) fn pod_body(&self, set: &Object) -> Value {
        let mut body = workload::pod_body(set, &self.template);
        write::set_at(&mut body, &["metadata", "labels", REVISION_LABEL], self.id.as_str());
        body
    }

    /// Whether the pod was made of it.
    pub(super) fn made(&self, pod: &Object) -> bool {
        select::label(pod, REVISION_LABEL) == Some(&self.id)
    }
}

fn read(set: &Object, object: Arc<Object>) -> Result<TemplateRevision, DecodeError> {
    let body = object.value()?;
    let mut template = at(&body, "/data/spec/template").clone();
    if let Some(fields) = template.as_object_mut() {
        fields.remove("$patch");
    }
    let hash = select::label(&object, REVISION_LABEL).filter(|_| set.key.is(id::DAEMON_SETS));
    Ok(TemplateRevision {
        id: hash.unwrap_or(&object.key.name).to_owned(),
        number: number(&body, "/revision"),
        template,
        object,
    })
}

/// Creates the revision, or counts a collision where its name is taken.
fn create(set: &Object, mut template: Value, revision: i64, snapshot: &Snapshot) -> Result<Command, DecodeError> {
    let stored = set.value()?;
    let collisions = i32::try_from(number(&stored, "/status/collisionCount")).unwrap_or(0);
    let hash = workload::hash(template.to_string().as_bytes(), collisions);
    let stem: String = set.key.name.chars().take(STEM_BYTES).collect();
    let name = format!("{}-{hash}", stem.trim_end_matches('.'));
    if snapshot.get(&ObjectKey::new(id::CONTROLLER_REVISIONS, &set.key.namespace, &name)).is_some() {
        return Ok(write::status_fields(set, json!({ "collisionCount": collisions.saturating_add(1) })));
    }
    let mut labels = at(&template, "/metadata/labels").clone();
    let label = if set.key.is(id::DAEMON_SETS) { REVISION_LABEL } else { "controller.kubernetes.io/hash" };
    write::set_at(&mut labels, &[label], hash);
    write::set(&mut template, "$patch", "replace".into());
    let annotations = set.meta.annotations.clone().unwrap_or_default();
    let body = json!({
        "apiVersion": "apps/v1", "kind": "ControllerRevision",
        "metadata": { "name": name, "labels": labels, "annotations": annotations, "ownerReferences": [owner::reference(set)] },
        "data": { "spec": { "template": template } }, "revision": revision,
    });
    Ok(write::create(set, id::CONTROLLER_REVISIONS, body))
}
