//! Pulls images: a bounded number at a time, and each image once however many containers wait for it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::image_access::ImageAccess;
use super::pushed::{self, PushedSource};
use super::slots::Slots;
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_procedure::image_catalog::{PushedReference, ResolvedImage};
use shoal_runtime::images::Digest;
use shoal_runtime::{ContainerRuntime, Error, Image, PullAuth};

/// How long a pull counts against those that run at once. A registry may answer as slowly as it likes, and who pulls from
/// another one is not to wait for it.
const SLOT_TIME: Duration = Duration::from_mins(2);

/// Makes the image that comes with the program itself; doing it again is cheap.
pub type MakeBuiltin = Box<dyn Fn() -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

type Shared = Arc<OnceCell<Result<Image, Error>>>;

/// The puller of a node.
pub struct ImagePuller {
    runtime: Arc<dyn ContainerRuntime>,
    builtin: Option<(String, MakeBuiltin)>,
    pushed: OnceLock<Arc<dyn PushedSource>>,
    slots: Slots,
    // One entry for each pull that somebody waits for: bounded by the containers of the node.
    running: Mutex<BTreeMap<(String, String), Shared>>,
    access: ImageAccess,
    /// Held while `access` is compared with the runtime's images.
    recording: tokio::sync::Mutex<()>,
    /// When each image was last used, by id; bounded by the images of the node.
    last_use: Mutex<BTreeMap<String, Instant>>,
}

impl ImagePuller {
    /// A puller over `runtime` that pulls `at_once` images at a time, and makes the built-in one instead of fetching it. Who may use
    /// which image is written to `access`.
    pub fn new(
        runtime: Arc<dyn ContainerRuntime>,
        at_once: usize,
        builtin: Option<(String, MakeBuiltin)>,
        access: Option<PathBuf>,
    ) -> Arc<Self> {
        let (slots, access) = (Slots::new(at_once, SLOT_TIME), ImageAccess::open(access));
        Arc::new(Self {
            runtime,
            builtin,
            pushed: OnceLock::new(),
            slots,
            running: Mutex::default(),
            access,
            recording: tokio::sync::Mutex::default(),
            last_use: Mutex::default(),
        })
    }

    /// Whether a pod with these credentials may use an image that is here, without asking the registry that it came from.
    pub fn may_use(&self, image: &Image, auths: &[PullAuth]) -> bool {
        // A pushed image is available only through its reference, which is authorized at each start.
        let is_private = pushed::is_only_pushed(image) && !self.access.has_record(&image.id);
        !is_private && self.access.allows(&image.id, &fingerprint(auths))
    }

    /// Sets the source of pushed images.
    pub fn use_pushed(&self, source: Arc<dyn PushedSource>) {
        self.pushed.get_or_init(|| source);
    }

    /// `None` in the simulator.
    pub fn pushed(&self) -> Option<&dyn PushedSource> {
        Some(self.pushed.get()?.as_ref())
    }

    /// Installs a pushed image ahead of a pod of `namespace`. Returns false if `reference` names none that it may run.
    pub async fn prefetch_pushed(&self, namespace: &str, reference: &str) -> Result<bool, Error> {
        let (Some(source), Some(_)) = (self.pushed(), PushedReference::parse(reference)) else { return Ok(false) };
        let Some(resolved) = source.look_up(namespace, reference).await? else { return Ok(false) };
        let image = match self.runtime.image(&pushed::runtime_name(&resolved)).await? {
            Some(image) => image,
            None => self.install_pushed(source, &resolved).await?,
        };
        self.note_use(&image.id);
        Ok(true)
    }

    /// Installs a pushed image in the runtime, or joins its running installation.
    pub async fn install_pushed(&self, source: &dyn PushedSource, resolved: &ResolvedImage) -> Result<Image, Error> {
        // The UID is no fingerprint of credentials, so a pull of the same name cannot join.
        let key = (pushed::runtime_name(resolved), resolved.owner.uid.clone());
        self.join(key, Box::pin(self.slots.run(pushed::install(source, &*self.runtime, resolved)))).await
    }

    /// Lets every pod use imported images, even if a pod also pulls them with credentials.
    ///
    /// # Errors
    /// The runtime's.
    pub async fn note_imported(&self, images: &[Image]) -> Result<(), Error> {
        self.record_access(images, "").await
    }

    /// Records that the credentials with the digest `key` may use `images`.
    async fn record_access(&self, images: &[Image], key: &str) -> Result<(), Error> {
        // A list that is older than another pull's record would drop that record, and open its image to every pod.
        let _exclusive = self.recording.lock().await;
        let here = self.runtime.images().await?.into_iter().map(|image| image.id).collect_tree();
        for image in images {
            self.access.note(&image.id, key, &here);
        }
        Ok(())
    }

    /// Notes that a pod begins or ceases to use an image.
    pub fn note_use(&self, id: &str) {
        self.last_use.lock().insert(id.to_owned(), Instant::now());
    }

    /// All images, the least recently used first. Those that were not used since the node started lead, the largest first.
    ///
    /// # Errors
    /// The runtime's.
    pub async fn by_last_use(&self) -> Result<Vec<Image>, Error> {
        let mut images = self.runtime.images().await?;
        let mut last_use = self.last_use.lock();
        last_use.retain(|id, _| images.iter().any(|image| image.id == *id));
        images.shared_sort_by_key(|image| (last_use.get(&image.id).copied(), std::cmp::Reverse(image.size_bytes)));
        Ok(images)
    }

    /// Pulls `reference`, trying each of `auths` in turn (without credentials where there are none). Joins a pull of the
    /// same image with the same credentials that already runs.
    ///
    /// # Errors
    /// Of the last try.
    pub async fn pull(&self, reference: &str, auths: &[PullAuth]) -> Result<Image, Error> {
        // Whatever a mirror delivered under such a name would run in place of the pushed image.
        if pushed::digest_reference(reference).is_some() {
            let reason = "the tag is reserved for pushed images".to_owned();
            return Err(Error::Pull { reference: reference.to_owned(), reason });
        }
        // However it is spelled, the built-in image is packed once at a time: packing uses files of one name.
        let builtin = self.builtin.as_ref().map(|(name, _)| name).filter(|name| is_builtin(name, reference));
        let key = match builtin {
            Some(name) => (name.clone(), String::new()),
            None => (reference.to_owned(), fingerprint(auths)),
        };
        self.join(key, Box::pin(self.fetch_and_note(reference, auths, builtin.is_some()))).await
    }

    /// Runs `work`, unless work with the same key is running already.
    async fn join(&self, key: (String, String), work: BoxFuture<'_, Result<Image, Error>>) -> Result<Image, Error> {
        let shared = Arc::clone(self.running.lock().entry(key.clone()).or_default());
        let result = shared.get_or_init(|| work).await.clone();
        let mut running = self.running.lock();
        if running.get(&key).is_some_and(|known| Arc::ptr_eq(known, &shared)) {
            running.remove(&key);
        }
        result
    }

    async fn fetch_and_note(&self, reference: &str, auths: &[PullAuth], is_builtin: bool) -> Result<Image, Error> {
        let image = self.fetch(reference, auths).await?;
        if !is_builtin {
            self.record_access(std::slice::from_ref(&image), &fingerprint(auths)).await?;
        }
        Ok(image)
    }

    async fn fetch(&self, reference: &str, auths: &[PullAuth]) -> Result<Image, Error> {
        self.slots.run(self.fetch_now(reference, auths)).await
    }

    async fn fetch_now(&self, reference: &str, auths: &[PullAuth]) -> Result<Image, Error> {
        if let Some((name, make)) = self.builtin.as_ref().filter(|(name, _)| is_builtin(name, reference)) {
            make().await?;
            let made = self.runtime.image(name).await?;
            return made.ok_or_else(|| Error::NotFound(format!("image {name}")));
        }
        let mut failure = None;
        for auth in auths {
            match self.runtime.pull(reference, Some(auth)).await {
                Ok(image) => return Ok(image),
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(failure) => Err(failure),
            None => self.runtime.pull(reference, None).await,
        }
    }
}

/// Tells credentials apart, passwords too: who has the wrong one gets nothing by joining somebody who has the right one.
fn fingerprint(auths: &[PullAuth]) -> String {
    let text: String = auths.iter().map(|auth| format!("{:?}{:?}", auth.username, auth.password)).collect();
    if text.is_empty() { text } else { Digest::of(text.as_bytes()).to_string() }
}

/// Whether `reference` names the image `name`, with its tag or without.
fn is_builtin(name: &str, reference: &str) -> bool {
    name == reference || name.rsplit_once(':').is_some_and(|(untagged, _)| untagged == reference)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::Timestamp;
    use shoal_runtime::hollow::{Hollow, HollowMachine, MachineOptions};
    use shoal_world::World;
    use shoal_world::clock::VirtualClock;
    use shoal_world::entropy::SeededEntropy;

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_a_slow_registry_keeps_nobody_else_waiting() {
        let world = World {
            clock: Arc::new(VirtualClock::starting_at(Timestamp(0))),
            entropy: Arc::new(SeededEntropy::new(1)),
            disk: shoal_world::disk::sim::SimDisk::new(1).boot(),
            tasks: Default::default(),
        };
        let options = MachineOptions {
            pull_latency: (Duration::from_hours(1), Duration::from_hours(1)),
            ..MachineOptions::default()
        };
        let puller = ImagePuller::new(Hollow::new(HollowMachine::new(options, world)), 1, None, None);
        let begun = tokio::time::Instant::now();
        let (one, other) = tokio::join!(puller.pull("slow.example/a", &[]), puller.pull("other.example/b", &[]));
        assert!(one.is_ok() && other.is_ok());
        assert!(begun.elapsed() < Duration::from_mins(90), "one after the other: {:?}", begun.elapsed());
    }

    #[test]
    fn credentials_are_told_apart_by_their_passwords() {
        let auth = |username: &str, password: &str| PullAuth { username: username.into(), password: password.into() };
        let same = fingerprint(&[auth("a", "b")]);
        assert_eq!(fingerprint(&[auth("a", "b")]), same);
        for other in [vec![], vec![auth("a", "c")], vec![auth("a", "b"), auth("a", "b")], vec![auth("a\"\"b", "")]] {
            assert_ne!(fingerprint(&other), same);
        }
        assert!(!same.contains("ab"), "the password is not in it");
    }
}
