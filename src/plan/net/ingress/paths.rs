//! The path of an Ingress rule, and the requests that it matches under each class and annotation.

use std::sync::OnceLock;

use super::annotations::routing::RoutingOptions;
use super::annotations::values::has_only;
use super::class::ClassDefaults;
use shoal_route::path::{PathMatch, RequestPath};
use shoal_route::pattern::{Pattern, PatternError, PatternKind};

/// The directory of HTTP-01 challenges (RFC 8555, section 8.3).
const CHALLENGES: &str = "/.well-known/acme-challenge";
/// The characters with a meaning in a regular expression.
const METACHARACTERS: [char; 14] = ['\\', '.', '+', '*', '?', '(', ')', '|', '[', ']', '{', '}', '^', '$'];

/// A path. Its regular expressions are created once, so that successive tables share them.
#[derive(Debug)]
pub struct RulePath {
    /// As written.
    pub text: String,
    /// Its match by the rules of Kubernetes.
    pub plain: PathMatch,
    is_implementation_specific: bool,
    regex: OnceLock<Result<Pattern, PatternError>>,
    literal: OnceLock<Option<Pattern>>,
}

/// How a path is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathSyntax {
    /// By its `pathType`.
    Plain,
    /// As the start of a text, like a prefix location of nginx.
    TextPrefix,
    /// As a regular expression, because of its own Ingress's annotations.
    Regex,
    /// As a regular expression if it is valid, because of another Ingress of class `nginx` on the same host.
    HostRegex,
}

impl RulePath {
    /// A path with its `pathType`.
    pub fn new(text: String, path_type: &str) -> Self {
        Self {
            plain: PathMatch::of_rule(&text, path_type),
            text,
            is_implementation_specific: path_type == "ImplementationSpecific",
            regex: OnceLock::new(),
            literal: OnceLock::new(),
        }
    }

    /// Whether it matches only HTTP-01 challenges. These are served without redirects and authentication.
    pub fn is_challenge(&self) -> bool {
        let rest = self.text.strip_prefix(CHALLENGES);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') && has_only(rest, b"/-_"))
    }

    /// Whether `rewrite-target` applies. ingress-nginx skips a target that equals the path.
    pub fn is_rewritten(&self, routing: &RoutingOptions) -> bool {
        routing.rewrite.as_ref().is_some_and(|(target, _)| *target != self.text) && !self.is_challenge()
    }

    /// Decides how the path is read. `is_regex_host` is whether any path of class `nginx` on its host is a regular
    /// expression; ingress-nginx then reads all of them that way, whatever their `pathType`.
    pub fn syntax(&self, routing: &RoutingOptions, defaults: ClassDefaults, is_regex_host: bool) -> PathSyntax {
        let is_requested = routing.uses_regex || self.is_rewritten(routing);
        let is_exact = matches!(self.plain, PathMatch::Exact(_));
        match defaults {
            _ if self.is_challenge() => PathSyntax::Plain,
            ClassDefaults::Nginx if is_requested => PathSyntax::Regex,
            ClassDefaults::Nginx if is_regex_host => PathSyntax::HostRegex,
            ClassDefaults::Nginx if self.is_implementation_specific => PathSyntax::TextPrefix,
            ClassDefaults::Shoal if routing.uses_regex && !is_exact => PathSyntax::Regex,
            ClassDefaults::Shoal if is_requested && self.pattern_cover().is_some() => PathSyntax::Regex,
            _ => PathSyntax::Plain,
        }
    }

    /// The requests that it matches.
    pub fn matcher(&self, syntax: PathSyntax) -> Result<PathMatch, &PatternError> {
        let is_root = matches!(self.text.as_str(), "" | "/");
        match syntax {
            PathSyntax::Plain => Ok(self.plain.clone()),
            PathSyntax::TextPrefix if is_root => Ok(self.plain.clone()),
            PathSyntax::TextPrefix => Ok(self.literal().map_or_else(|| self.starts_with(), PathMatch::Regex)),
            _ if is_root => Ok(PathMatch::Prefix(String::new())),
            _ if !self.text.contains(METACHARACTERS) => Ok(self.starts_with()),
            PathSyntax::Regex => self.regex().map(PathMatch::Regex),
            PathSyntax::HostRegex => Ok(self.regex().map_or_else(|_| self.starts_with(), PathMatch::Regex)),
        }
    }

    /// If the path looks like a regular expression or a glob, a match for at least all paths that it could match.
    pub fn pattern_cover(&self) -> Option<PathMatch> {
        PathMatch::covering_pattern(&self.text)
    }

    /// The paths that other controllers would match in addition, such as `/admin.php` for `/admin`.
    pub fn text_cover(&self) -> Option<PathMatch> {
        PathMatch::covering_text(&self.text, "ImplementationSpecific").filter(|_| self.is_implementation_specific)
    }

    /// All paths that start with it, in any case.
    pub fn starts_with(&self) -> PathMatch {
        PathMatch::StartsWith(self.normalized())
    }

    fn normalized(&self) -> String {
        RequestPath::parse(&self.text).map_or_else(|_| self.text.clone(), |path| path.normalized().to_owned())
    }

    fn regex(&self) -> Result<Pattern, &PatternError> {
        self.regex.get_or_init(|| Pattern::new(&self.text, PatternKind::StartIgnoringCase)).as_ref().cloned()
    }

    /// [`PathMatch::StartsWith`] ignores case, and a prefix location does not.
    fn literal(&self) -> Option<Pattern> {
        let create = || {
            let mut source = "^".to_owned();
            for character in self.normalized().chars() {
                source.extend(METACHARACTERS.contains(&character).then_some('\\').into_iter().chain([character]));
            }
            Pattern::new(&source, PatternKind::Anywhere).ok()
        };
        self.literal.get_or_init(create).clone()
    }
}
