//! Flows of requests: which level of priority a request is of, and whose share of it it takes. Kept up to date object by object, as
//! FlowSchemas and PriorityLevelConfigurations change.

use std::sync::Arc;

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PolicyRulesWithSubjects, PriorityLevelConfiguration, Subject};

use crate::Projection;
use crate::index::Map;
use crate::rights::{ACCOUNT_PREFIX, Access};
use shoal_kube::object::Object;
use shoal_kube::resource::id;

/// The level whose requests are never held back, and the schema of administrators.
pub const EXEMPT: &str = "exempt";
/// The level, and the schema, of what no other schema is about.
pub const CATCH_ALL: &str = "catch-all";
const ANY: &str = "*";

/// Levels and flows.
#[derive(Default, Clone)]
pub struct Flows {
    /// In the order in which they are asked.
    schemas: Map<(i32, Arc<str>), Arc<Schema>>,
    levels: Map<Arc<str>, Arc<Level>>,
}

struct Schema {
    uid: Arc<str>,
    level: Arc<str>,
    /// What tells its flows apart; `None` where all are one.
    method: Option<Method>,
    rules: Vec<PolicyRulesWithSubjects>,
}

#[derive(Clone, Copy)]
enum Method {
    ByUser,
    ByNamespace,
}

/// A level of priority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Level {
    /// Its name.
    pub name: Arc<str>,
    /// The uid of its object.
    pub uid: Arc<str>,
    /// Whether its requests are never held back.
    pub is_exempt: bool,
    /// Its part of the requests that are served at once, beside those of the other levels.
    pub shares: u32,
    /// How much of that others may take while it does not need it, in percent.
    pub lendable: u32,
    /// How much of others' it may take, in percent of its own; `None` for all there is.
    pub borrows: Option<u32>,
    /// How many requests may wait for their turn; 0 where none does.
    pub waiting: usize,
}

/// Who asks for what.
#[derive(Clone, Copy)]
pub struct FlowRequest<'a> {
    /// The user.
    pub user: &'a str,
    /// Its groups.
    pub groups: &'a [&'a str],
    /// What for.
    pub access: Access<'a>,
}

/// Where a request belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flow {
    /// The uid of the schema that is about it.
    pub schema: Arc<str>,
    /// The level.
    pub level: Arc<Level>,
    /// Requests of a level that have the same text here are of one flow.
    pub of: String,
}

impl Flow {
    /// That of a user where there are no levels yet.
    pub fn of_user(user: &str) -> Self {
        Self { schema: Arc::default(), level: Arc::default(), of: user.to_owned() }
    }
}

impl Flows {
    /// Where a request belongs; `None` where there are no levels yet.
    pub fn of(&self, request: &FlowRequest<'_>) -> Option<Flow> {
        let ((_, name), schema) = self.schemas.iter().find(|(_, schema)| schema.is_about(request))?;
        let level = self.levels.get(&schema.level).or_else(|| self.levels.get(CATCH_ALL))?;
        let namespace = if let Access::Object { namespace, .. } = request.access { namespace } else { "" };
        let who = match schema.method {
            None => "",
            Some(Method::ByUser) => request.user,
            Some(Method::ByNamespace) => namespace,
        };
        Some(Flow { schema: Arc::clone(&schema.uid), level: Arc::clone(level), of: format!("{name}/{who}") })
    }

    /// Every level.
    pub fn levels(&self) -> impl Iterator<Item = &Arc<Level>> {
        self.levels.values()
    }
}

impl Schema {
    fn is_about(&self, request: &FlowRequest<'_>) -> bool {
        let names = |rule: &PolicyRulesWithSubjects| rule.subjects.iter().any(|subject| is_named(subject, request));
        self.rules.iter().any(|rule| covers(rule, request.access) && names(rule))
    }
}

fn is_named(subject: &Subject, request: &FlowRequest<'_>) -> bool {
    let is = |pattern: &str, name: &str| pattern == ANY || pattern == name;
    let user = subject.user.as_ref().is_some_and(|user| is(&user.name, request.user));
    let group = subject.group.as_ref().is_some_and(|group| request.groups.iter().any(|own| is(&group.name, own)));
    let account = request.user.strip_prefix(ACCOUNT_PREFIX).and_then(|account| account.split_once(':'));
    let account = subject.service_account.as_ref().zip(account);
    user || group || account.is_some_and(|(one, (namespace, name))| one.namespace == namespace && is(&one.name, name))
}

fn covers(rule: &PolicyRulesWithSubjects, access: Access<'_>) -> bool {
    let has = |list: &[String], wanted: &str| list.iter().any(|one| one == ANY || one == wanted);
    match access {
        Access::Path { verb, path } => rule.non_resource_rules.iter().flatten().any(|rule| {
            let fits = |pattern: &String| match pattern.strip_suffix(ANY) {
                Some(prefix) => path.starts_with(prefix),
                None => pattern == path,
            };
            has(&rule.verbs, verb) && rule.non_resource_urls.iter().any(fits)
        }),
        Access::Object { verb, group, resource, subresource, namespace, .. } => {
            rule.resource_rules.iter().flatten().any(|rule| {
                let is_resource = |pattern: &String| match pattern.split_once('/') {
                    _ if pattern == ANY => true,
                    None => subresource.is_empty() && pattern == resource,
                    Some((of, part)) => of == resource && part == subresource,
                };
                let place = match namespace {
                    "" => rule.cluster_scope == Some(true),
                    namespace => has(rule.namespaces.as_deref().unwrap_or_default(), namespace),
                };
                place
                    && has(&rule.verbs, verb)
                    && has(&rule.api_groups, group)
                    && rule.resources.iter().any(is_resource)
            })
        }
    }
}

fn schema(object: &Object) -> Option<((i32, Arc<str>), Schema)> {
    let spec = object.typed::<FlowSchema>().ok()?.spec;
    let method = spec.distinguisher_method.map(|method| match method.type_.as_str() {
        "ByNamespace" => Method::ByNamespace,
        _ => Method::ByUser,
    });
    let level = spec.priority_level_configuration.name.into();
    let rules = spec.rules.unwrap_or_default();
    let place = (spec.matching_precedence.unwrap_or(i32::MAX), Arc::clone(&object.key.name));
    Some((place, Schema { uid: object.uid().into(), level, method, rules }))
}

fn level(object: &Object) -> Option<Level> {
    let spec = object.typed::<PriorityLevelConfiguration>().ok()?.spec;
    let number = |value: Option<i32>| value.and_then(|value| u32::try_from(value).ok());
    let level = Level { name: Arc::clone(&object.key.name), uid: object.uid().into(), ..Level::default() };
    let Some(limited) = spec.limited else { return Some(Level { is_exempt: spec.type_ == "Exempt", ..level }) };
    let queuing = limited.limit_response.queuing;
    let waiting =
        queuing.and_then(|queuing| Some(number(queuing.queues)?.saturating_mul(number(queuing.queue_length_limit)?)));
    Some(Level {
        shares: number(limited.nominal_concurrency_shares).unwrap_or_default(),
        lendable: number(limited.lendable_percent).unwrap_or_default().min(100),
        borrows: number(limited.borrowing_limit_percent),
        waiting: waiting.and_then(|waiting| usize::try_from(waiting).ok()).unwrap_or_default(),
        ..level
    })
}

impl Projection for Flows {
    fn put(&mut self, object: &Arc<Object>) {
        if object.key.is(id::FLOW_SCHEMAS) {
            if let Some((place, schema)) = schema(object) {
                self.schemas.insert(place, Arc::new(schema));
            }
        } else if object.key.is(id::PRIORITY_LEVELS)
            && let Some(level) = level(object)
        {
            self.levels.insert(Arc::clone(&level.name), Arc::new(level));
        }
    }

    fn remove(&mut self, object: &Arc<Object>) {
        if object.key.is(id::FLOW_SCHEMAS) {
            if let Some((place, _)) = schema(object) {
                self.schemas.remove(&place);
            }
        } else if object.key.is(id::PRIORITY_LEVELS) {
            self.levels.remove(&object.key.name);
        }
    }
}
