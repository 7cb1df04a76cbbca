//! The name of a pushed image, from what the user typed. The server validates its parts.

use crate::client::escape;
use crate::failure::Failure;

const HOST: &str = "shoal.local/";

#[derive(Debug)]
pub(super) struct TypedName {
    pub namespace: String,
    pub name: String,
    pub tag: Option<String>,
}

impl TypedName {
    /// Parses `NAME[:TAG]` or `shoal.local/NAMESPACE/NAME[:TAG]`. `flag` is the value of `--namespace`.
    pub fn parse(text: &str, flag: Option<&str>, default_namespace: &str) -> Result<Self, Failure> {
        if text.contains('@') {
            return Err(Failure::usage(format!("{text} has a digest; name the image as NAME:TAG")));
        }
        let (namespace, rest) = match text.strip_prefix(HOST).map(|rest| rest.split_once('/')) {
            None => (default_namespace, text),
            Some(None) => return Err(Failure::usage(format!("{text} is not of the form {HOST}NAMESPACE/NAME:TAG"))),
            Some(Some((namespace, _))) if flag.is_some_and(|flag| flag != namespace) => {
                return Err(Failure::usage(format!("{text} is not in the namespace that --namespace selects")));
            }
            Some(Some(parts)) => parts,
        };
        let (name, tag) = rest.rsplit_once(':').map_or((rest, None), |(name, tag)| (name, Some(tag.to_owned())));
        Ok(Self { namespace: namespace.to_owned(), name: name.to_owned(), tag })
    }

    pub fn tag(&self) -> &str {
        self.tag.as_deref().unwrap_or("latest")
    }

    /// The full name, without the tag.
    pub fn repository(&self) -> String {
        format!("{HOST}{}/{}", self.namespace, self.name)
    }
}

/// The API path of the pushed images of a namespace.
pub(super) fn collection_path(namespace: &str) -> String {
    format!("/shoal/v1/namespaces/{}/images", escape(namespace))
}

/// The default name in the cluster: without the registry, the owner and the digest.
pub(super) fn shorten(reference: &str) -> &str {
    let tagged = reference.split('@').next().unwrap_or(reference);
    let pushed = tagged.strip_prefix(HOST).and_then(|rest| rest.split_once('/'));
    pushed.or_else(|| tagged.rsplit_once('/')).map_or(tagged, |(_, name)| name)
}

/// Adds the tag `latest` if there is none. Without a tag, `docker save` exports all tags.
pub(super) fn with_tag(reference: &str) -> String {
    let has_tag = reference.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag || is_image_id(reference) { reference.to_owned() } else { format!("{reference}:latest") }
}

pub(super) fn is_image_id(reference: &str) -> bool {
    let hex = reference.trim_start_matches("sha256:");
    hex.len() >= 12 && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_name_selects_its_namespace_unless_the_flag_differs() {
        let parse = |text, flag| {
            TypedName::parse(text, flag, "home").ok().map(|name| format!("{}:{}", name.repository(), name.tag()))
        };
        assert_eq!(parse("app", None).as_deref(), Some("shoal.local/home/app:latest"));
        assert_eq!(parse("shoal.local/shop/app:2", None).as_deref(), Some("shoal.local/shop/app:2"));
        assert_eq!(parse("shoal.local/shop/app:2", Some("home")), None);
        assert_eq!(parse("shoal.local/app", None), None);
        assert_eq!(parse("app@sha256:00", None), None);
    }

    #[test]
    fn the_port_of_a_registry_is_not_a_tag() {
        assert_eq!(shorten(&with_tag("localhost:5000/team/app")), "app:latest");
        assert_eq!(shorten(&with_tag("app:1@sha256:00")), "app:1");
        assert_eq!(with_tag("0123456789ab"), "0123456789ab");
    }
}
