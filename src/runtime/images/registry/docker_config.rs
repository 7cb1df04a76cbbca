//! Registry credentials in Docker's `config.json` format, as pull Secrets, nodes and credential providers have them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use crate::PullAuth;
use shoal_model::{CollectTree as _, SharedSort as _};

/// The longest DNS name with a port. A longer registry matches no credentials.
const MAX_REGISTRY_BYTES: usize = 260;
/// A longer image reference matches no credentials. A registry, repository, tag and digest need under 800 bytes.
const MAX_IMAGE_BYTES: usize = 4096;

/// Credentials by registry pattern.
#[derive(Clone, Default)]
pub struct DockerConfig {
    auths: BTreeMap<String, PullAuth>,
    /// Whether the file names `docker-credential-*` programs, which are not run.
    pub(super) names_helpers: bool,
}

/// One entry of `auths`.
#[derive(Deserialize)]
pub(super) struct AuthEntry {
    username: Option<String>,
    password: Option<String>,
    /// `username:password` in base64.
    auth: Option<String>,
    #[serde(alias = "identitytoken")]
    identity_token: Option<String>,
}

impl DockerConfig {
    /// Parses a `config.json`, or a `.dockercfg`, which has the entries at the top level.
    ///
    /// # Errors
    /// The reason. It does not quote the content.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = shoal_model::text::decode(bytes).map_err(|error| error.to_string())?;
        let document: Value = shoal_model::json_text::read(text.as_bytes()).map_err(|error| {
            // A `Value` accepts every type, so a data error is an exceeded limit.
            if error.is_data() {
                return error.to_string();
            }
            format!("line {}, column {}: invalid JSON", error.line(), error.column())
        })?;
        let names_helpers = ["credsStore", "credHelpers"].iter().any(|key| document.get(key).is_some());
        Ok(Self { names_helpers, ..Self::from_entries(document.get("auths").unwrap_or(&document)) })
    }

    /// Reads a map of [`AuthEntry`]. Entries without credentials are skipped.
    pub(super) fn from_entries(entries: &Value) -> Self {
        let entry = |(server, entry): (&String, &Value)| {
            Some((server.clone(), AuthEntry::deserialize(entry).ok()?.credentials()?))
        };
        Self { auths: entries.as_object().into_iter().flatten().filter_map(entry).collect_tree(), names_helpers: false }
    }

    /// The credentials that match `image`, the most specific first.
    pub fn credentials(&self, image: &str) -> Vec<PullAuth> {
        self.select(|server| image.len() <= MAX_IMAGE_BYTES && fits(server, image))
    }

    /// As [`Self::credentials`], for `host/repository`. A mirror's host need not have a dot or a port.
    pub(super) fn endpoint_credentials(&self, endpoint: &str) -> Vec<PullAuth> {
        self.select(|server| fits_endpoint(server, endpoint))
    }

    fn select(&self, is_match: impl Fn(&str) -> bool) -> Vec<PullAuth> {
        let mut matching: Vec<_> = self.auths.iter().filter(|(server, _)| is_match(server.as_str())).collect();
        matching.shared_sort_by_key(|(server, _)| std::cmp::Reverse(server.trim_end_matches('/').len()));
        matching.into_iter().map(|(_, auth)| auth.clone()).collect()
    }
}

impl AuthEntry {
    pub fn credentials(&self) -> Option<PullAuth> {
        let set = |field: &Option<String>| field.clone().filter(|text| !text.is_empty());
        if let Some(token) = set(&self.identity_token) {
            return Some(PullAuth { username: String::new(), password: token });
        }
        if let (Some(username), Some(password)) = (set(&self.username), set(&self.password)) {
            return Some(PullAuth { username, password });
        }
        let decoded = String::from_utf8(STANDARD.decode(set(&self.auth)?.trim()).ok()?).ok()?;
        let (username, password) = decoded.split_once(':')?;
        Some(PullAuth { username: username.to_owned(), password: password.to_owned() })
    }
}

/// Whether `server`, as a Docker configuration spells it, has `image`: the same host and port, where each part of the host's name may
/// have `*` and `?`, and a path that the image's begins with.
fn fits(server: &str, image: &str) -> bool {
    let has_host = image.split_once('/').is_some_and(|(first, _)| first.contains(['.', ':']) || first == "localhost");
    if has_host { fits_endpoint(server, image) } else { fits_endpoint(server, &format!("docker.io/{image}")) }
}

/// As `fits`, but the first component of `endpoint` is always a host, never a Docker Hub user.
pub(super) fn fits_endpoint(server: &str, endpoint: &str) -> bool {
    let server = server.split_once("://").map_or(server, |(_, rest)| rest).trim_end_matches('/');
    let (host, path) = server.split_once('/').unwrap_or((server, ""));
    // An address of the registry's protocol means all of it.
    let below_api = path.strip_prefix("v1").or_else(|| path.strip_prefix("v2"));
    let path = below_api.filter(|rest| rest.is_empty() || rest.starts_with('/')).unwrap_or(path).trim_matches('/');
    let (registry, repository) = endpoint.split_once('/').unwrap_or((endpoint, ""));
    if registry.len() > MAX_REGISTRY_BYTES {
        return false;
    }
    let of_path = repository
        .strip_prefix(path)
        .is_some_and(|rest| path.is_empty() || rest.starts_with(['/', ':', '@']) || rest.is_empty());
    if matches!(registry, "docker.io" | "index.docker.io") {
        return of_path && matches!(host, "index.docker.io" | "docker.io" | "registry-1.docker.io");
    }
    let port = |name: &str| name.rsplit_once(':').map(|(_, port)| port.to_owned());
    let parts = |name: &str| -> Vec<String> {
        let name = name.rsplit_once(':').map_or(name, |(name, _)| name);
        name.split('.').map(str::to_owned).collect()
    };
    let (patterns, names) = (parts(host), parts(registry));
    of_path
        && port(host) == port(registry)
        && patterns.len() == names.len()
        && patterns.iter().zip(&names).all(|(pattern, name)| matches(pattern.as_bytes(), name.as_bytes()))
}

/// Whether a label of a host name matches `pattern`. Takes at most `pattern.len() + name.len()²` steps.
fn matches(mut pattern: &[u8], mut name: &[u8]) -> bool {
    // After a mismatch, only the last `*` needs to take one more byte.
    let mut retry = None;
    loop {
        (pattern, name) = match (pattern, name) {
            ([], []) => return true,
            ([b'*', rest @ ..], _) => {
                retry = name.get(1..).map(|shorter| (pattern, shorter));
                (rest, name)
            }
            ([wanted, pattern @ ..], [found, name @ ..]) if *wanted == b'?' || wanted.eq_ignore_ascii_case(found) => {
                (pattern, name)
            }
            _ => match retry {
                Some(state) => state,
                None => return false,
            },
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matching(config: &[u8], image: &str) -> Vec<PullAuth> {
        DockerConfig::parse(config).unwrap().credentials(image)
    }

    #[test]
    fn an_invalid_entry_does_not_hide_the_others() {
        let config = br#"{"auths":{"a.example":7,"b.example":{"username":"<token>","identitytoken":"t","auth":null}}}"#;
        let found = matching(config, "b.example/x");
        assert!(found == [PullAuth { username: String::new(), password: "t".into() }]);
    }

    #[test]
    fn a_mirror_without_a_dot_gets_its_own_credentials_and_not_those_of_docker_hub() {
        let config = br#"{"auths":{"docker.io":{"auth":"aHViOnA="},"nexus":{"auth":"b3duOnA="}}}"#;
        let found = DockerConfig::parse(config).unwrap().endpoint_credentials("nexus/team/app");
        assert_eq!(found.into_iter().map(|auth| auth.username).collect::<Vec<_>>(), ["own"]);
    }

    #[test]
    fn a_secret_fits_the_registry_it_names_and_no_other() {
        let check =
            |server: &str, image: &str, expect: bool| assert_eq!(fits(server, image), expect, "{server} {image}");
        check("registry.example:5000", "registry.example:5000/team/app:1", true);
        check("https://registry.example/v2/", "registry.example/app", true);
        check("registry.example/team", "registry.example/team/app", true);
        check("registry.example/team", "registry.example/teams/app", false);
        check("registry.example/v2fly", "registry.example/v2fly/app", true);
        check("registry.example/v2fly", "registry.example/fly/app", false);
        check("registry.example", "registry.example.evil/app", false);
        check("https://index.docker.io/v1/", "busybox", true);
        check("https://index.docker.io/v1/", "docker.io/team/app", true);
        check("registry.example", "busybox", false);
        check("https://index.docker.io/v1/", "team/app", true);
        check("https://index.docker.io/v1/", "index.docker.io/team/app:1", true);
        check("https://index.docker.io/v1/", "registry.example/team/app", false);
        check("*.registry.example", "eu.registry.example/app", true);
        check("*.registry.example", "registry.example/app", false);
        check("*.registry.example", "a.b.registry.example/app", false);
        check("reg*y.example", "registry.example/app", true);
        check("registry.example", "registry.example:5000/app", false);
        check("registry.example:443/team/app", "registry.example:443/team/app@sha256:00", true);
    }

    #[test]
    fn wildcards_match_without_recursion() {
        for (pattern, name, expected) in
            [("*", "", true), ("*?", "", false), ("a*b?", "AbxBc", true), ("*ab", "aab", true), ("a*b", "abc", false)]
        {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
        assert!(!matches(format!("{}b", "*a".repeat(30)).as_bytes(), &[b'a'; 63]));
        assert!(matches(&vec![b'*'; 500_000], b"a"));
    }

    #[test]
    fn overlong_names_match_no_credentials() {
        let config = br#"{"auths":{"*.io":{"auth":"aHViOnA="}}}"#;
        for (label, repository, expected) in [(257, 1, 1), (258, 1, 0), (1, 4091, 1), (1, 4092, 0)] {
            let image = format!("{}.io/{}", "a".repeat(label), "b".repeat(repository));
            assert_eq!(matching(config, &image).len(), expected, "{label} {repository}");
        }
    }

    #[test]
    fn credentials_are_read_from_auth_and_from_fields() {
        let config =
            br#"{"auths":{"r.example":{"auth":"dXNlcjpwYTpzcw=="},"s.example":{"username":"a","password":"b"}}}"#;
        let read = |image: &str| {
            matching(config, image).into_iter().map(|auth| (auth.username, auth.password)).collect::<Vec<_>>()
        };
        assert_eq!(read("r.example/x"), [("user".to_owned(), "pa:ss".to_owned())]);
        assert_eq!(read("s.example/x"), [("a".to_owned(), "b".to_owned())]);
        assert!(read("t.example/x").is_empty());
        let both = br#"{"auths":{"r.example":{"username":"all","password":"p"},"r.example/team":{"username":"team","password":"p"}}}"#;
        let users: Vec<_> = matching(both, "r.example/team/x").into_iter().map(|auth| auth.username).collect();
        assert_eq!(users, ["team", "all"]);
    }
}
