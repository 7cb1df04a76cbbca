//! Credentials for an image's registry, from the pod's `imagePullSecrets`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;

use super::pod::context::PodContext;
use super::spec::ObjectSources;
use shoal_plan::pod::PodEvent;
use shoal_plan::pod::fields::Sources as _;
use shoal_runtime::PullAuth;
use shoal_runtime::images::registry::DockerConfig;

/// The keys under which a Secret has registry credentials.
const KEYS: [&str; 2] = [".dockerconfigjson", ".dockercfg"];

/// The credentials of `site`'s pod that fit `image`, in the order of its secrets. A secret that is not there is left out.
pub fn of_pod(site: &PodContext, image: &str) -> Vec<PullAuth> {
    let configs = pull_secrets(site).into_iter().filter_map(|(_, secret)| docker_config(&secret?).ok());
    configs.flat_map(|config| config.credentials(image)).collect()
}

/// Warnings about the pod's pull Secrets that are missing or unusable.
pub fn warnings(site: &PodContext) -> Vec<PodEvent> {
    warnings_about(&pull_secrets(site))
}

fn warnings_about(secrets: &[(&str, Option<Secret>)]) -> Vec<PodEvent> {
    let problem = |(name, secret): &(&str, Option<Secret>)| match secret {
        None => Some((*name).to_owned()),
        Some(secret) => docker_config(secret).err().map(|reason| format!("{name}: {reason}")),
    };
    let problems: Vec<String> = secrets.iter().filter_map(problem).collect();
    if problems.is_empty() {
        return Vec::new();
    }
    let message = format!(
        "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
        problems.join(", ")
    );
    vec![PodEvent { container: String::new(), warning: true, reason: "FailedToRetrieveImagePullSecret", message }]
}

fn pull_secrets(site: &PodContext) -> Vec<(&str, Option<Secret>)> {
    let references = site.pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref()).unwrap_or_default();
    let sources = ObjectSources { objects: &*site.parts.objects, tokens: &BTreeMap::new() };
    let names = references.iter().map(|reference| reference.name.as_str()).filter(|name| !name.is_empty());
    names.map(|name| (name, sources.secret(&site.object.key.namespace, name).ok().flatten())).collect()
}

fn docker_config(secret: &Secret) -> Result<DockerConfig, String> {
    let bytes = KEYS.iter().find_map(|key| secret.data.as_ref()?.get(*key));
    DockerConfig::parse(&bytes.ok_or("it has no key .dockerconfigjson")?.0)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn missing_and_unusable_secrets_are_named_in_one_warning() {
        let secret = |key: &str, text: &str| {
            Some(Secret { data: Some([(key.to_owned(), ByteString(text.into()))].into()), ..Secret::default() })
        };
        let good = ("good", secret(".dockerconfigjson", r#"{"auths":{}}"#));
        assert!(warnings_about(std::slice::from_ref(&good)).is_empty());
        let events = warnings_about(&[good, ("gone", None), ("opaque", secret("password", "hunter2"))]);
        assert_eq!(events[0].reason, "FailedToRetrieveImagePullSecret");
        assert!(events[0].message.contains("(gone, opaque: it has no key .dockerconfigjson)"), "{}", events[0].message);
    }
}
