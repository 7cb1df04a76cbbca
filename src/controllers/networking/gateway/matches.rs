//! Translates the matches of `HTTPRoute` and `GRPCRoute` rules, and ranks them.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::spec::{GrpcMethod, MatchSpec, Method, ValueSpec};
use shoal_route::path::PathMatch;
use shoal_route::pattern::{Pattern, PatternKind};
use shoal_route::rule::{RequestCondition, ValueMatch};

/// The precedence of a match; the lowest wins. Equal matches keep the order of their routes and rules.
pub type Rank = Reverse<[usize; 5]>;

pub struct Match {
    pub path: PathMatch,
    pub conditions: Vec<RequestCondition>,
    pub rank: Rank,
}

/// Parses each regular expression once, however many hosts and listeners use it.
#[derive(Default)]
pub struct Matcher(RefCell<BTreeMap<String, Result<Pattern, String>>>);

impl Matcher {
    /// Returns a message if the match is invalid.
    pub fn translate(&self, spec: &MatchSpec) -> Result<Match, String> {
        let headers = self.values(&spec.headers, str::to_ascii_lowercase, RequestCondition::Header)?;
        let parameters = self.values(&spec.query_params, str::to_owned, RequestCondition::Query)?;
        let counts = (headers.len(), parameters.len());
        let mut conditions = [headers, parameters].concat();
        let (path, rank) = if let Some(Method::Grpc(method)) = &spec.method {
            let length = |part: &Option<String>| part.as_ref().map_or(0, String::len);
            (self.grpc_path(method)?, [length(&method.service), length(&method.method), 0, counts.0, 0])
        } else {
            let (path, class, length) = self.http_path(spec.path.as_ref())?;
            (path, [class, length, usize::from(spec.method.is_some()), counts.0, counts.1])
        };
        if let Some(Method::Http(method)) = &spec.method {
            conditions.insert(0, RequestCondition::Method(method.clone()));
        }
        Ok(Match { path, conditions, rank: Reverse(rank) })
    }

    /// Also returns the class and the length. Regular expressions rank between exact paths and prefixes, so that the
    /// prefix `/` does not hide them.
    fn http_path(&self, spec: Option<&ValueSpec>) -> Result<(PathMatch, usize, usize), String> {
        let value = spec.and_then(|path| path.value.as_deref()).unwrap_or("/");
        match spec.and_then(|path| path.r#type.as_deref()).unwrap_or("PathPrefix") {
            "Exact" => Ok((PathMatch::of_rule(value, "Exact"), 2, 0)),
            "RegularExpression" => Ok((PathMatch::Regex(self.pattern(value)?), 1, value.len())),
            "PathPrefix" => Ok((PathMatch::of_rule(value, "Prefix"), 0, value.trim_end_matches('/').len())),
            other => Err(format!("the path type {other} is not supported")),
        }
    }

    fn grpc_path(&self, spec: &GrpcMethod) -> Result<PathMatch, String> {
        let regex =
            |service: &str, method: &str| self.pattern(&format!("/(?:{service})/(?:{method})")).map(PathMatch::Regex);
        match (spec.r#type.as_deref().unwrap_or("Exact"), spec.service.as_deref(), spec.method.as_deref()) {
            ("Exact", Some(service), Some(method)) => Ok(PathMatch::Exact(format!("/{service}/{method}"))),
            ("Exact", Some(service), None) => Ok(PathMatch::Prefix(format!("/{service}"))),
            // The CRD permits only letters, digits and underscores in an exact method.
            ("Exact" | "RegularExpression", service, method) => {
                regex(service.unwrap_or("[^/]+"), method.unwrap_or("[^/]+"))
            }
            (other, ..) => Err(format!("the method match type {other} is not supported")),
        }
    }

    /// Only the first entry of a name counts.
    fn values(
        &self,
        specs: &[ValueSpec],
        canonical: fn(&str) -> String,
        condition: fn(String, ValueMatch) -> RequestCondition,
    ) -> Result<Vec<RequestCondition>, String> {
        let mut seen = BTreeSet::new();
        let translate = |spec: &ValueSpec| {
            let value = spec.value.as_deref().unwrap_or_default();
            let value = match spec.r#type.as_deref().unwrap_or("Exact") {
                "Exact" => ValueMatch::Exact(value.to_owned()),
                "RegularExpression" => ValueMatch::Regex(self.pattern(value)?),
                other => return Err(format!("the match type {other} is not supported")),
            };
            Ok(condition(canonical(&spec.name), value))
        };
        specs.iter().filter(|spec| seen.insert(canonical(&spec.name))).map(translate).collect()
    }

    fn pattern(&self, source: &str) -> Result<Pattern, String> {
        let parse = || Pattern::new(source, PatternKind::Whole).map_err(|error| format!("{source:?}: {error}"));
        self.0.borrow_mut().entry(source.to_owned()).or_insert_with(parse).clone()
    }
}
