//! The rules of an audit policy, matched as in Kubernetes (`apiserver/pkg/audit/policy/checker.go`).

use std::sync::Arc;

/// How much of a request is recorded. Each level includes the one before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditLevel {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// A point of a request at which an event is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditStage {
    RequestReceived,
    /// The headers of a long-running response are ready.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// The attributes of a request that rules match.
#[derive(Debug, Clone, Copy)]
pub struct AuditAttributes<'a> {
    /// The sender, before impersonation. `None` if the request was not authenticated.
    pub user: Option<&'a str>,
    pub groups: &'a [Arc<str>],
    pub verb: &'a str,
    pub path: &'a str,
    /// `None` for a non-resource request.
    pub target: Option<AuditTarget<'a>>,
}

/// The target of a resource request. A part that the request lacks is empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct AuditTarget<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

/// What a policy records of one request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuditSelection {
    pub level: AuditLevel,
    pub omit_managed_fields: bool,
    /// One bit for each omitted stage.
    pub(super) omitted_stages: u8,
}

/// A valid policy. The first matching rule decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditPolicy {
    pub(super) rules: Vec<AuditRule>,
}

/// An empty list matches everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AuditRule {
    pub selection: AuditSelection,
    pub users: Vec<String>,
    pub user_groups: Vec<String>,
    pub verbs: Vec<String>,
    pub namespaces: Vec<String>,
    pub resources: Vec<GroupResources>,
    pub non_resource_urls: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GroupResources {
    pub group: String,
    pub resources: Vec<String>,
    pub resource_names: Vec<String>,
}

impl AuditLevel {
    /// All levels, in ascending order.
    pub const ALL: [Self; 4] = [Self::None, Self::Metadata, Self::Request, Self::RequestResponse];

    /// The name in policies and events.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "None",
            Self::Metadata => "Metadata",
            Self::Request => "Request",
            Self::RequestResponse => "RequestResponse",
        }
    }
}

impl AuditStage {
    pub(super) const ALL: [Self; 4] =
        [Self::RequestReceived, Self::ResponseStarted, Self::ResponseComplete, Self::Panic];

    /// The name in policies and events.
    pub fn name(self) -> &'static str {
        match self {
            Self::RequestReceived => "RequestReceived",
            Self::ResponseStarted => "ResponseStarted",
            Self::ResponseComplete => "ResponseComplete",
            Self::Panic => "Panic",
        }
    }

    pub(super) fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl AuditSelection {
    /// Whether an event is written at `stage`.
    pub fn includes(self, stage: AuditStage) -> bool {
        self.omitted_stages & stage.bit() == 0
    }
}

impl AuditPolicy {
    /// Returns what to record. The level is `None` if no rule matches.
    pub fn select(&self, request: &AuditAttributes<'_>) -> AuditSelection {
        self.rules.iter().find(|rule| rule.matches(request)).map_or_default(|rule| rule.selection)
    }
}

impl AuditRule {
    fn matches(&self, request: &AuditAttributes<'_>) -> bool {
        let is_user = self.users.is_empty() || request.user.is_some_and(|user| contains(&self.users, user));
        let is_in_group =
            || self.user_groups.is_empty() || request.groups.iter().any(|group| contains(&self.user_groups, group));
        is_user && allows(&self.verbs, request.verb) && is_in_group() && self.matches_target(request)
    }

    fn matches_target(&self, request: &AuditAttributes<'_>) -> bool {
        let Some(target) = &request.target else {
            let urls = &self.non_resource_urls;
            return self.namespaces.is_empty()
                && self.resources.is_empty()
                && (urls.is_empty() || urls.iter().any(|pattern| matches_path(pattern, request.path)));
        };
        self.non_resource_urls.is_empty()
            && allows(&self.namespaces, target.namespace)
            && (self.resources.is_empty() || self.resources.iter().any(|resources| resources.matches(target)))
    }
}

impl GroupResources {
    fn matches(&self, target: &AuditTarget<'_>) -> bool {
        let matches_resource = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || (pattern == target.resource && target.subresource.is_empty()),
            // As in Kubernetes, `pods/*` also matches the pod itself, and `*/*` matches nothing.
            Some((resource, "*")) => resource == target.resource,
            Some((resource, subresource)) => {
                (resource == "*" || resource == target.resource)
                    && !subresource.is_empty()
                    && subresource == target.subresource
            }
        };
        (self.group == target.group || self.group == "*")
            && allows(&self.resource_names, target.name)
            && (self.resources.is_empty() || self.resources.iter().any(matches_resource))
    }
}

/// The API server ignores a trailing slash, so a rule for a path also selects that spelling.
fn matches_path(pattern: &str, path: &str) -> bool {
    let is_equal = pattern == path || Some(pattern) == path.strip_suffix('/');
    pattern.strip_suffix('*').map_or(is_equal, |prefix| path.starts_with(prefix))
}

fn allows(list: &[String], value: &str) -> bool {
    list.is_empty() || contains(list, value)
}

fn contains(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == value)
}
