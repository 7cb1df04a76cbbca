//! Chooses the image for a reference of the form `shoal.local/NAMESPACE/NAME`, whatever the pull policy is.
//!
//! In order of preference: the image that the reference names now, the one that the pod used last, an imported one, and
//! one from a mirror that is configured for `shoal.local`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::context::PodContext;
use super::report;
use crate::agent::images::folder;
use crate::agent::pushed::{self, PushedSource};
use crate::agent::volume_images;
use shoal_plan::pod::PullPolicy;
use shoal_plan::pod::action::PodEvent;
use shoal_plan::pod::image::NOT_PUSHED;
use shoal_procedure::image_catalog::{PREFIX, PushedReference};
use shoal_runtime::images::configuration::foreign_platform;
use shoal_runtime::images::reference::normalize;
use shoal_runtime::{Error, Image, PullAuth};

/// How often a waiting pod looks for its image.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long it does so before it reports the failure again.
const REPORT_INTERVAL: Duration = Duration::from_mins(5);
/// The same after a failed pull from a mirror, which the next attempt repeats.
const MIRROR_RETRY: Duration = Duration::from_secs(30);

/// An image, and the duration of its download if there was one.
type Obtained = (Image, Option<Duration>);

/// The request of a container or an image volume for its image.
pub struct PushedPull<'a> {
    pub site: &'a PodContext,
    pub source: &'a dyn PushedSource,
    /// Empty for an image volume.
    pub container: &'a str,
    pub reference: &'a str,
    pub parsed: PushedReference<'a>,
    /// These two apply only to a mirror.
    pub policy: PullPolicy,
    pub auths: &'a [PullAuth],
}

impl PushedPull<'_> {
    /// Fails at once if the image is missing, unless the pod's status already shows that: then it waits for the push.
    pub async fn run(&self) -> Result<Obtained, Error> {
        normalize(self.reference)?;
        let (mirror_failure, patience) = match self.pull_from_mirror().await {
            Ok(Some(obtained)) => return Ok(obtained),
            Ok(None) => (String::new(), REPORT_INTERVAL),
            Err(error) => (format!("; a registry did not provide it either: {error}"), MIRROR_RETRY),
        };
        let missing = format!("{} {NOT_PUSHED}", self.reference);
        let began = Instant::now();
        loop {
            if let Some(obtained) = self.choose().await? {
                return Ok(obtained);
            }
            if !self.status_shows(&missing) || began.elapsed() >= patience {
                return Err(Error::System(format!("{missing}{}{mirror_failure}", self.remedy())));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A mirror's image has the precedence of an imported one. Returns `None` if no pull is due.
    async fn pull_from_mirror(&self) -> Result<Option<Obtained>, Error> {
        let parts = &self.site.parts;
        if self.policy == PullPolicy::Never
            || (self.auths.is_empty() && !parts.runtime.may_know_registry(self.reference).await)
            || self.previous().await?.is_some()
            || (self.policy != PullPolicy::Always && self.imported().await?.is_some())
        {
            return Ok(None);
        }
        if self.parsed.namespace == self.namespace()
            && matches!(self.source.look_up(self.namespace(), self.reference).await, Ok(Some(_)))
        {
            return Ok(None);
        }
        report::pulling(self.site, self.container, self.reference).await;
        let began = Instant::now();
        let image = parts.puller.pull(self.reference, self.auths).await?;
        Ok(Some((image, Some(began.elapsed()))))
    }

    async fn choose(&self) -> Result<Option<Obtained>, Error> {
        // A user must not replace the imported image of other namespaces' pods by sharing one of the same name.
        if self.parsed.namespace != self.namespace()
            && let Some(image) = self.imported().await?
        {
            return Ok(Some((image, None)));
        }
        let current = self.current().await;
        let cause = match &current {
            Ok(Some(_)) => return current,
            Ok(None) => "it was removed, or is no longer shared".to_owned(),
            Err(error) => error.to_string(),
        };
        if let Some(image) = self.previous().await? {
            let message = format!("Using the pod's cached copy of image {:?}: {cause}", self.reference);
            report::tell(self.site, vec![PodEvent::about(self.container, true, "UsingCachedImage", message)]).await;
            return Ok(Some((image, None)));
        }
        self.imported().await?.map_or(current, |image| Ok(Some((image, None))))
    }

    async fn current(&self) -> Result<Option<Obtained>, Error> {
        let parts = &self.site.parts;
        let Some(resolved) = self.source.look_up(self.namespace(), self.reference).await? else { return Ok(None) };
        let built_for = &resolved.image.architecture;
        if !self.container.is_empty() && is_foreign(built_for, &parts.node.machine.architecture) {
            return Err(Error::System(format!(
                "the image is for the architecture {built_for}, and this node is {}; add the nodeSelector \
                 `kubernetes.io/arch: {built_for}`",
                parts.node.machine.architecture
            )));
        }
        let name = pushed::runtime_name(&resolved);
        let (image, pulled_in) = match parts.runtime.image(&name).await? {
            Some(image) => (image, None),
            None => {
                report::pulling(self.site, self.container, self.reference).await;
                let began = Instant::now();
                (parts.puller.install_pushed(self.source, &resolved).await?, Some(began.elapsed()))
            }
        };
        let key = volume_images::pushed_key(self.reference);
        if let Err(error) = volume_images::pin(&*parts.volumes, self.site.uid(), &key, &image.id).await {
            tracing::warn!(%error, image = self.reference, "failed to record the image of a pod");
        }
        Ok(Some((with_digest(image, &name), pulled_in)))
    }

    async fn previous(&self) -> Result<Option<Image>, Error> {
        let parts = &self.site.parts;
        let key = volume_images::pushed_key(self.reference);
        let Some(id) = volume_images::pinned(&*parts.volumes, self.site.uid(), &key).await? else { return Ok(None) };
        let repository = format!("{PREFIX}{}/{}:", self.parsed.namespace, self.parsed.name);
        Ok(parts.runtime.image(&id).await?.map(|image| with_digest(image, &repository)))
    }

    async fn imported(&self) -> Result<Option<Image>, Error> {
        let parts = &self.site.parts;
        match parts.runtime.image(self.reference).await? {
            Some(image) => Ok(parts.puller.may_use(&image, self.auths).then_some(image)),
            None => Ok(folder::wait_for(&parts.imports, self.reference).await),
        }
    }

    /// The same for an absent and a private image, so that it reveals nothing about another namespace.
    fn remedy(&self) -> String {
        let PushedReference { namespace: owner, name, tag, .. } = self.parsed;
        let push = format!("`shoal image push SOURCE {name}:{tag} -n {owner}`");
        match self.namespace() {
            own if own == owner => format!("; run {push}"),
            own => format!(
                ", or is not shared with the namespace {own}; run {push} or `shoal image share {name} --with {own} -n {owner}`"
            ),
        }
    }

    fn status_shows(&self, text: &str) -> bool {
        let Some(status) = &self.site.pod.status else { return false };
        let lists = [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
        let containers = lists.into_iter().flatten().flatten();
        let mut messages =
            containers.filter_map(|container| container.state.as_ref()?.waiting.as_ref()?.message.as_ref());
        messages.any(|message| message.contains(text))
    }

    fn namespace(&self) -> &str {
        self.site.pod.metadata.namespace.as_deref().unwrap_or_default()
    }
}

/// Applies the rule of a push, which knows aliases and compatible architectures.
fn is_foreign(image: &str, node: &str) -> bool {
    let config = serde_json::json!({ "os": "linux", "architecture": image }).to_string();
    matches!(foreign_platform(config.as_bytes(), &[node]), Ok(Some(_)))
}

/// Makes `imageID` show the digest of the runtime name that starts with `prefix`. Other names may be of other namespaces.
fn with_digest(mut image: Image, prefix: &str) -> Image {
    let own = image.references.iter().filter(|name| name.starts_with(prefix));
    image.digests = own.filter_map(|name| pushed::digest_reference(name)).collect();
    image
}
