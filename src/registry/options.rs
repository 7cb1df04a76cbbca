//! What a request may ask of a verb, as values; `from_query` parts read them from a URL.

mod write;

use serde_json::Value;

use super::body_type::BodyType;
use super::query::Query;
use shoal_kube::fields;
pub use shoal_kube::patch::Kind as PatchKind;
use shoal_kube::resource::Resource;
use shoal_kube::schema;
use shoal_kube::status::{Cause, Status};
use shoal_model::selector::{FieldSelector, LabelSelector, Operator, Requirement};
use shoal_plan::command::Propagation;
pub use write::{FieldValidation, WriteOptions};

/// Selectors with more terms and values than this are evaluated on the CPU pool.
const MAX_INLINE_COMPARISONS: usize = 128;

/// What must be true of an object for it to be deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// Its uid.
    pub uid: Option<String>,
    /// Its version.
    pub resource_version: Option<String>,
}

/// Options of delete.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// Go all the way, but write nothing.
    pub dry_run: bool,
    /// What must be true.
    pub preconditions: Preconditions,
    /// What happens to owned objects; `None` for the resource's default.
    pub propagation: Option<Propagation>,
    /// Grace in seconds; `None` for the object's own.
    pub grace_seconds: Option<i64>,
}

/// How `resourceVersion` of a list is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionMatch {
    /// At exactly this revision.
    Exact,
    /// At any revision not older.
    NotOlderThan,
}

/// What to leave out of a collection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// On labels.
    pub labels: LabelSelector,
    /// On fields.
    pub fields: FieldSelector,
}

/// Options of list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// Which objects.
    pub selection: Selection,
    /// At most so many; 0 for all.
    pub limit: usize,
    /// Where an earlier page ended.
    pub continue_token: Option<String>,
    /// `None` where unset: the most recent data.
    pub resource_version: Option<u64>,
    /// How `resource_version` is meant.
    pub version_match: Option<VersionMatch>,
}

/// Options of watch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Which objects.
    pub selection: Selection,
    /// `None` and 0: what exists, then changes.
    pub resource_version: Option<u64>,
    /// Send bookmarks.
    pub bookmarks: bool,
    /// `Some(true)`: what exists, then an annotated bookmark, then changes. `Some(false)`: changes only.
    pub initial_events: Option<bool>,
    /// End after so many seconds; 0 for the server's choice.
    pub timeout_seconds: u64,
}

impl Selection {
    /// Whether it leaves nothing out.
    pub fn is_empty(&self) -> bool {
        self.labels.requirements.is_empty() && self.fields.terms.is_empty()
    }

    /// Whether the selectors are long enough to be evaluated on the CPU pool. Their cost is paid once per object.
    pub fn is_long(&self) -> bool {
        let comparisons = |requirement: &Requirement| match &requirement.operator {
            Operator::In(values) | Operator::NotIn(values) => values.len().max(1),
            _ => 1,
        };
        let labels: usize = self.labels.requirements.iter().map(comparisons).sum();
        labels + self.fields.terms.len() > MAX_INLINE_COMPARISONS
    }

    /// The one name that can be selected, where the fields say so.
    pub fn name(&self) -> Option<&str> {
        let named = self.fields.terms.iter().find(|term| term.equal && term.path == "metadata.name");
        named.map(|term| term.value.as_str())
    }

    fn from_query(query: &Query) -> Result<Self, Status> {
        let labels = LabelSelector::parse(query.get("labelSelector").unwrap_or_default())
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let fields = FieldSelector::parse(query.get("fieldSelector").unwrap_or_default())
            .map_err(|error| Status::bad_request(error.to_string()))?;
        Ok(Self { labels, fields })
    }
}

/// What a `DeleteOptions` body must be. Clients send it in the version of whatever group they delete from.
const DELETE_OPTIONS: BodyType<'static> = BodyType {
    misfits: &|body| schema::check("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions", body),
    kind: "DeleteOptions",
    api_versions: &[],
};

impl DeleteOptions {
    /// Reads a `DeleteOptions` body (null for none; `duplicates` are the fields that it has twice) and the query, which
    /// loses. What the body says and nobody here understands is refused: it may have been meant to hold the deletion back.
    ///
    /// # Errors
    /// 400 where the body is something else; 422 where its values do not go together.
    pub fn read(query: &Query, body: &Value, duplicates: &[String]) -> Result<Self, Status> {
        let nothing = Query::default();
        // Who says something in the body says everything there.
        let query = if body.is_null() { query } else { &nothing };
        if !body.is_null() {
            DELETE_OPTIONS.check(body, FieldValidation::Strict, duplicates)?;
        }
        let text = |pointer: &str| body.pointer(pointer).and_then(Value::as_str);
        let in_body = body.get("dryRun").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
        let asked = body.get("gracePeriodSeconds").and_then(Value::as_i64);
        let grace_seconds = match (asked, query.get("gracePeriodSeconds")) {
            (Some(seconds), _) => Some(seconds),
            (None, Some(text)) => Some(number(text)?),
            (None, None) => None,
        };
        let mut causes = Vec::new();
        let options = Self {
            propagation: propagation(query, body, &mut causes),
            dry_run: dry_run(query.all("dryRun").chain(in_body), &mut causes),
            preconditions: Preconditions {
                uid: text("/preconditions/uid").map(str::to_owned),
                resource_version: text("/preconditions/resourceVersion").map(str::to_owned),
            },
            // Kubernetes counts a negative period as one second.
            grace_seconds: grace_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds }),
        };
        refuse("DeleteOptions", causes).map(|()| options)
    }
}

/// What is asked to become of dependents: by its policy, or by the old flag.
fn propagation(query: &Query, body: &Value, causes: &mut Vec<Cause>) -> Option<Propagation> {
    let policy = body.get("propagationPolicy").and_then(Value::as_str).or_else(|| query.get("propagationPolicy"));
    let flag = body.get("orphanDependents").and_then(Value::as_bool);
    let flag = flag.or_else(|| query.has("orphanDependents").then(|| query.flag("orphanDependents")));
    if let (Some(policy), Some(_)) = (policy, flag) {
        let why = "orphanDependents and deletionPropagation cannot be both set";
        causes.push(Cause::invalid("propagationPolicy", &policy.into(), why));
    }
    match policy {
        None => flag.map(|orphan| if orphan { Propagation::Orphan } else { Propagation::Background }),
        Some("Background") => Some(Propagation::Background),
        Some("Foreground") => Some(Propagation::Foreground),
        Some("Orphan") => Some(Propagation::Orphan),
        Some(other) => {
            let allowed = ["Foreground", "Background", "Orphan", "nil"];
            causes.push(Cause::not_supported("propagationPolicy", &other.into(), &allowed));
            None
        }
    }
}

impl ListOptions {
    /// Reads a list's query and checks that its parts go together.
    ///
    /// # Errors
    /// 400 where a part cannot be read; 422 with everything that does not go together.
    pub fn from_query(query: &Query) -> Result<Self, Status> {
        // How long a list may take is the server's business, but the parameter must be what it says.
        query.get("timeoutSeconds").map_or(Ok(0), number::<i64>)?;
        let limit: i64 = query.get("limit").map_or(Ok(0), number)?;
        let resource_version = revision("ListOptions", query)?;
        let options = Self {
            selection: Selection::from_query(query)?,
            // What the newest copy has is not worth cutting into pages, as in Kubernetes.
            limit: if resource_version == Some(0) { 0 } else { usize::try_from(limit).unwrap_or(0) },
            continue_token: query.get("continue").map(str::to_owned),
            resource_version,
            version_match: match query.get("resourceVersionMatch") {
                Some("Exact") => Some(VersionMatch::Exact),
                Some("NotOlderThan") => Some(VersionMatch::NotOlderThan),
                _ => None,
            },
        };
        refuse("ListOptions", options.faults(query))?;
        if options.continue_token.is_some() && options.resource_version.is_some_and(|version| version > 0) {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        Ok(options)
    }

    /// Whether the list is to be at exactly `resource_version`: where that is asked for, and where a page is asked for at a
    /// version without a word about how it is meant, as Kubernetes has it.
    pub fn is_exact(&self) -> bool {
        let at_version = self.resource_version.is_some_and(|version| version > 0);
        match self.version_match {
            Some(version_match) => version_match == VersionMatch::Exact,
            None => at_version && self.limit > 0,
        }
    }

    fn faults(&self, query: &Query) -> Vec<Cause> {
        const MATCH: &str = "resourceVersionMatch";
        let mut causes = Vec::new();
        if let Some(asked) = query.get(MATCH) {
            let mut forbid = |wrong: bool, why: &str| {
                if wrong {
                    causes.push(Cause::forbidden(MATCH, why));
                }
            };
            let unversioned = self.resource_version.is_none();
            forbid(unversioned, "resourceVersionMatch is forbidden unless resourceVersion is provided");
            let continued = self.continue_token.is_some();
            forbid(continued, "resourceVersionMatch is forbidden when continue is provided");
            let exactly_any = self.version_match == Some(VersionMatch::Exact) && self.resource_version == Some(0);
            forbid(exactly_any, "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"");
            if self.version_match.is_none() {
                causes.push(Cause::not_supported(MATCH, &asked.into(), &["Exact", "NotOlderThan", ""]));
            }
        }
        if query.has("sendInitialEvents") {
            causes.push(Cause::forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
        }
        causes
    }
}

impl WatchOptions {
    /// Reads a watch's query.
    ///
    /// # Errors
    /// As [`ListOptions::from_query`].
    pub fn from_query(query: &Query) -> Result<Self, Status> {
        let initial_events = query.has("sendInitialEvents").then(|| query.flag("sendInitialEvents"));
        refuse("ListOptions", Self::faults(initial_events, query))?;
        let timeout: i64 = query.get("timeoutSeconds").map_or(Ok(0), number)?;
        Ok(Self {
            selection: Selection::from_query(query)?,
            resource_version: revision("ListOptions", query)?,
            bookmarks: query.flag("allowWatchBookmarks"),
            initial_events,
            timeout_seconds: u64::try_from(timeout).unwrap_or(0),
        })
    }

    fn faults(initial_events: Option<bool>, query: &Query) -> Vec<Cause> {
        const MATCH: &str = "resourceVersionMatch";
        let matching = query.get(MATCH);
        let mut causes = Vec::new();
        if initial_events.is_some() && matching != Some("NotOlderThan") {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            causes.push(Cause::forbidden(MATCH, why));
        }
        let Some(asked) = matching else { return causes };
        if initial_events.is_none() {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            causes.push(Cause::forbidden(MATCH, why));
        }
        if asked != "NotOlderThan" {
            causes.push(Cause::not_supported(MATCH, &asked.into(), &["NotOlderThan"]));
        }
        if query.get("continue").is_some() {
            let why = "resourceVersionMatch is forbidden when continue is provided";
            causes.push(Cause::forbidden(MATCH, why));
        }
        causes
    }
}

/// Refuses field selectors on fields that the resource does not offer.
pub fn check_fields(resource: &Resource, fields: &FieldSelector) -> Result<(), Status> {
    match fields.terms.iter().find(|term| !fields::selectable(resource, &term.path)) {
        None => Ok(()),
        Some(term) => Err(Status::bad_request(format!("field label not supported: {}", term.path))),
    }
}

/// The `resourceVersion` of a read.
///
/// # Errors
/// 422, of `kind`, where it is no version.
pub fn revision(kind: &str, query: &Query) -> Result<Option<u64>, Status> {
    let Some(text) = query.get("resourceVersion") else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        let why = format!("strconv.ParseUint: parsing {text:?}: invalid syntax");
        Status::invalid("meta.k8s.io", kind, "", vec![Cause::invalid("resourceVersion", &text.into(), &why)])
    })
}

/// In the words of Go's parser, which clients know from Kubernetes.
fn number<T: std::str::FromStr>(text: &str) -> Result<T, Status> {
    text.parse().map_err(|_| Status::bad_request(format!("strconv.ParseInt: parsing {text:?}: invalid syntax")))
}

fn dry_run<'a>(values: impl Iterator<Item = &'a str>, causes: &mut Vec<Cause>) -> bool {
    let asked: Vec<&str> = values.filter(|value| !value.is_empty()).collect();
    if asked.iter().any(|value| *value != "All") {
        causes.push(Cause::not_supported("dryRun", &asked.clone().into(), &["All"]));
    }
    !asked.is_empty()
}

fn refuse(kind: &str, causes: Vec<Cause>) -> Result<(), Status> {
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid("meta.k8s.io", kind, "", causes)) }
}
