//! Parses a rule of Traefik 2 or 3 into alternatives of one host and one path.
//!
//! A condition that an Ingress cannot express counts as true and marks its alternative. The alternative then covers at
//! least the requests that Traefik matched, so that all of them can be closed.

use std::net::IpAddr;

use shoal_route::pattern::{Pattern, PatternKind};

/// Maximum number of alternatives of one rule.
const MAX_TERMS: usize = 256;
/// Maximum nesting of parentheses and negations.
const MAX_DEPTH: usize = 32;
/// Maximum length of a path or its expression. It leaves space for padding within the proxy's 4,096 bytes.
const MAX_PATH_BYTES: usize = 1024;

/// A set of request paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PathSet {
    Exact(String),
    /// As in Traefik, `/a` also matches `/ab`.
    Prefix(String),
    /// A text that all matches start with, and the expression.
    Regex(String, Pattern),
}

/// One alternative of a rule.
#[derive(Debug, Clone)]
pub(super) struct RuleTerm {
    /// A name, `*.DOMAIN`, or empty for all hosts.
    pub host: String,
    /// Narrows an empty `host`. Such an alternative always has a `fault`.
    pub host_pattern: Option<Pattern>,
    pub path: PathSet,
    /// Why it matches more requests than in Traefik.
    pub fault: Option<String>,
}

struct RuleParser<'a> {
    rest: &'a str,
    is_v2: bool,
}

impl PathSet {
    /// The text that all of its paths start with.
    pub fn start(&self) -> &str {
        let (Self::Exact(start) | Self::Prefix(start) | Self::Regex(start, _)) = self;
        start
    }

    pub fn is_exact(&self) -> bool {
        matches!(self, Self::Exact(_))
    }

    pub fn is_everything(&self) -> bool {
        matches!(self, Self::Prefix(start) if start == "/")
    }

    /// Whether it certainly contains all of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Prefix(start), _) => other.start().starts_with(start.as_str()),
            (Self::Regex(_, pattern), Self::Exact(path)) => pattern.is_match(path.as_bytes()),
            _ => self == other,
        }
    }

    /// Whether a path may be in both sets.
    pub fn overlaps(&self, other: &Self) -> bool {
        if self.is_exact() || other.is_exact() {
            return self.covers(other) || other.covers(self);
        }
        self.start().starts_with(other.start()) || other.start().starts_with(self.start())
    }

    /// The path of an Ingress with `use-regex`, which ignores case by default. `$1` is the rest after a prefix.
    pub fn ingress_path(&self, captures_rest: bool) -> String {
        let rest = if captures_rest { "(.*)" } else { "" };
        match self {
            Self::Exact(path) => path.clone(),
            Self::Prefix(start) if start == "/" => format!("/{rest}"),
            Self::Prefix(start) => format!("/(?-i){}{rest}", escape(start.strip_prefix('/').unwrap_or(start))),
            // The API requires a leading slash.
            Self::Regex(_, pattern) => format!("/{{0}}(?-i).*(?:{})", pattern.source()),
        }
    }

    fn regex(source: &str) -> Option<Self> {
        let anchored = source.strip_prefix("^/").filter(|_| !source.contains('|')).unwrap_or_default();
        let (literal, rest) = anchored.split_at(anchored.find(|one| !is_literal(one)).unwrap_or(anchored.len()));
        let mut start = literal.to_owned();
        if rest.starts_with(['?', '*', '{']) {
            start.pop();
        }
        let set = Self::Regex(format!("/{start}"), Pattern::new(source, PatternKind::Anywhere).ok()?);
        Pattern::new(&set.ingress_path(false), PatternKind::StartIgnoringCase).is_ok().then_some(set)
    }
}

impl RuleTerm {
    /// Whether it may match requests that the proxy routes by the rules of `host`.
    pub fn applies_to(&self, host: &str) -> bool {
        if let Some(pattern) = self.host_pattern.as_ref().filter(|_| is_single_host(host)) {
            return pattern.is_match(host.as_bytes());
        }
        let domain = host.split_once('.').map(|(_, domain)| domain);
        self.host.is_empty() || self.host == host || domain.is_some() && self.host.strip_prefix("*.") == domain
    }

    fn everything(fault: Option<String>) -> Self {
        Self { host: String::new(), host_pattern: None, path: PathSet::Prefix("/".to_owned()), fault }
    }

    fn intersect(&self, other: &Self) -> Option<Self> {
        let narrower =
            if self.applies_to(&other.host) { other } else { other.applies_to(&self.host).then_some(self)? };
        let host = narrower.host.clone();
        let host_pattern = self.host_pattern.as_ref().or(other.host_pattern.as_ref()).filter(|_| host.is_empty());
        let mut fault = self.fault.as_ref().or(other.fault.as_ref()).cloned();
        let path = if self.path.covers(&other.path) { &other.path } else { &self.path };
        if !other.path.covers(path) {
            fault = Some("the rule combines two path conditions".to_owned());
        }
        let term = Self { host, host_pattern: host_pattern.cloned(), path: path.clone(), fault };
        self.path.overlaps(&other.path).then_some(term)
    }
}

impl RuleParser<'_> {
    fn alternatives(&mut self, depth: usize) -> Option<Vec<RuleTerm>> {
        let mut all = Vec::new();
        loop {
            let mut terms = self.operand(depth)?;
            while terms.len() <= MAX_TERMS && self.accept("&&") {
                let right = self.operand(depth)?;
                terms = terms.iter().flat_map(|left| right.iter().filter_map(|term| left.intersect(term))).collect();
            }
            all.extend(terms);
            if all.len() > MAX_TERMS || !self.accept("||") {
                return (all.len() <= MAX_TERMS).then_some(all);
            }
        }
    }

    fn operand(&mut self, depth: usize) -> Option<Vec<RuleTerm>> {
        if self.accept("!") {
            self.operand(depth.checked_sub(1)?)?;
            return Some(vec![RuleTerm::everything(Some("the rule has a negation".to_owned()))]);
        }
        if self.accept("(") {
            let terms = self.alternatives(depth.checked_sub(1)?)?;
            return self.accept(")").then_some(terms);
        }
        let (name, rest) = self.rest.split_once('(')?;
        self.rest = rest;
        let mut terms = Vec::new();
        while !self.accept(")") {
            let argument = self.string().filter(|_| terms.len() < MAX_TERMS)?;
            let unsupported = || RuleTerm::everything(Some(format!("the rule's {name:?} condition is not supported")));
            terms.push(matcher(name.trim(), &argument, self.is_v2).unwrap_or_else(unsupported));
            self.accept(",");
        }
        if terms.len() > 1 && !self.is_v2 {
            for term in &mut terms {
                term.fault.get_or_insert_with(|| format!("{name:?} takes one value in the syntax of Traefik 3"));
            }
        }
        (!terms.is_empty()).then_some(terms)
    }

    /// Reads a Go string. The only supported escape is that of a backslash.
    fn string(&mut self) -> Option<String> {
        let quote = ["`", "\""].into_iter().find(|quote| self.accept(quote))?;
        let (value, rest) = self.rest.split_once(quote)?;
        self.rest = rest;
        if quote == "`" {
            return Some(value.to_owned());
        }
        (!value.replace(r"\\", "").contains('\\')).then(|| value.replace(r"\\", r"\"))
    }

    fn accept(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest).trim_start();
        rest.is_some()
    }
}

/// Parses a rule. An invalid rule yields one faulty alternative that matches every request.
pub(super) fn parse(rule: &str, is_v2: bool) -> Vec<RuleTerm> {
    let mut parser = RuleParser { rest: rule, is_v2 };
    let terms = parser.alternatives(MAX_DEPTH).filter(|_| parser.rest.is_empty());
    terms.unwrap_or_else(|| vec![RuleTerm::everything(Some("the rule is invalid or too large".to_owned()))])
}

/// Whether a path means the same in a URL, a rewrite and an `Exact` rule.
pub(super) fn is_plain_path(path: &str) -> bool {
    path.starts_with('/')
        && path.len() <= MAX_PATH_BYTES
        && path.chars().all(|one| is_literal(one) || one == '.')
        && !path.contains("//")
        && path.split('/').all(|segment| segment != "." && segment != "..")
}

pub(super) fn is_single_host(host: &str) -> bool {
    !host.is_empty() && !host.starts_with('*')
}

fn matcher(name: &str, value: &str, is_v2: bool) -> Option<RuleTerm> {
    let mut term = RuleTerm::everything(None);
    let expression = |variable: &str| if is_v2 { expand_template(value, variable) } else { Some(escape(value)) };
    match name.to_ascii_lowercase().as_str() {
        _ if value.len() > MAX_PATH_BYTES => return None,
        "host" | "hostheader" => {
            term.host = value.trim_end_matches('.').to_ascii_lowercase();
            if !is_ingress_host(&term.host) {
                let source = if term.host == "*" { ".*".to_owned() } else { format!("^{}$", escape(&term.host)) };
                return host_expression(&source, "an Ingress needs a DNS name as its host");
            }
        }
        "hostregexp" => {
            let source = if is_v2 { format!("^{}$", expression("[^.]+")?) } else { value.to_owned() };
            return host_expression(&source, "HostRegexp is supported only if it matches every host");
        }
        "path" if is_plain_path(value) => term.path = PathSet::Exact(value.to_owned()),
        "pathprefix" if is_plain_path(value) => term.path = PathSet::Prefix(value.to_owned()),
        "path" | "pathprefix" if !value.starts_with('/') || value.contains('%') || value.contains("//") => return None,
        "path" => term.path = PathSet::regex(&format!("^{}$", expression("[^/]+")?))?,
        "pathprefix" => term.path = PathSet::regex(&format!("^{}", expression("[^/]+")?))?,
        "pathregexp" if !is_v2 && !value.contains('%') => term.path = PathSet::regex(value)?,
        _ => return None,
    }
    Some(term)
}

fn host_expression(source: &str, fault: &str) -> Option<RuleTerm> {
    if [".+", ".*", "(?:.+)", "(?:.*)"].contains(&source.trim_start_matches('^').trim_end_matches('$')) {
        return Some(RuleTerm::everything(None));
    }
    let pattern = Pattern::new(&format!("(?i){source}"), PatternKind::Anywhere).ok()?;
    Some(RuleTerm { host_pattern: Some(pattern), ..RuleTerm::everything(Some(fault.to_owned())) })
}

/// Converts `{name}` and `{name:expression}` of Traefik 2 into a regular expression.
fn expand_template(mut template: &str, default: &str) -> Option<String> {
    let mut source = String::new();
    while let Some((literal, rest)) = template.split_once('{') {
        let mut depth = 1;
        let (variable, rest) = rest.split_once(|one: char| {
            depth += i32::from(one == '{') - i32::from(one == '}');
            depth == 0
        })?;
        let expression = variable.split_once(':').map_or(default, |(_, expression)| expression);
        source.push_str(&format!("{}(?:{expression})", escape(literal)));
        template = rest;
    }
    source.push_str(&escape(template));
    Some(source)
}

fn is_ingress_host(host: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.chars().all(|one| one.is_ascii_alphanumeric() || one == '-')
    };
    let name = host.strip_prefix("*.").unwrap_or(host);
    host.len() <= 253 && host.parse::<IpAddr>().is_err() && name.split('.').all(is_label)
}

fn is_literal(character: char) -> bool {
    character.is_ascii_alphanumeric() || "/-_~:@,=".contains(character)
}

fn escape(text: &str) -> String {
    text.chars().flat_map(|one| r"\.+*?()|[]{}^$".contains(one).then_some('\\').into_iter().chain([one])).collect()
}
