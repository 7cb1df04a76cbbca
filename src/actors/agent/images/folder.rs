//! Loads the image archives in `DATA/images`, at the node's start and when files change.
//!
//! The loader runs beside the agent, so it delays neither the adoption of pods nor the node's readiness.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::index::{FileVersion, ImportIndex, LoadedArchive};
use super::{ImageServices, NodeImages, check_free_space, display_names};
use crate::service::Service;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::Command;
use shoal_plan::command::Regarding;
use shoal_runtime::{Error, Image};
use shoal_view::Stored as _;
use shoal_world::task::spawn_blocking;
use shoal_world::tick;

const FOLDER: &str = "images";
const SUPPORTED: [&str; 5] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst"];
/// Files that k3s loads and this node does not. They are reported; all other files are ignored.
const UNSUPPORTED: [&str; 5] = [".tar.bz2", ".tbz", ".tar.lz4", ".tar.xz", ".txt"];
const MAX_ARCHIVES: usize = 1024;
const MAX_DEPTH: usize = 4;
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The waits before the retries of a failed archive. After the last retry, only a change or a restart causes another.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_secs(30), Duration::from_mins(5), Duration::from_hours(1)];
/// Maximum time that one attempt to get a pod's image waits for the loader.
const POD_WAIT_TIMEOUT: Duration = Duration::from_mins(2);
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The loader's memory between scans.
pub(in crate::agent) struct FolderLoader {
    node: NodeImages,
    folder: PathBuf,
    /// The files of the last scan; `None` before the first.
    previous: Option<BTreeMap<String, FileVersion>>,
    failures: BTreeMap<String, FailedArchive>,
}

struct FailedArchive {
    version: FileVersion,
    attempts: usize,
    at: Instant,
    /// The message, until it has been recorded as an event.
    unreported: Option<String>,
}

/// The loader as a child of the node's supervisor. Must be called before the agent starts.
pub fn child(node: &NodeImages, data: &Path) -> Child {
    open(node, data);
    let (node, data) = (node.clone(), data.to_owned());
    Service::child("image-folder", move || {
        let mut loader = FolderLoader::new(node.clone(), &data);
        async move {
            let mut last_error = None;
            loop {
                let error = loader.scan().await.err();
                if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                    tracing::warn!(%error, "failed to load the image folder");
                }
                last_error = error;
                loader.node.0.images.uploads.expire();
                loader.report_failures().await;
                tick::sleep(SCAN_INTERVAL).await;
            }
        }
    })
}

/// Reads the state that the previous process left in the data directory.
pub(in crate::agent) fn open(node: &NodeImages, data: &Path) {
    let imports = &node.0.images;
    *imports.index.lock() = ImportIndex::load(data);
    super::upload::remove_leftovers(data);
    imports.data.get_or_init(|| data.to_owned());
    imports.loading.send_replace(data.join(FOLDER).is_dir());
}

/// Waits until the loader has imported `reference`. Returns `None` once it is idle, or after a timeout.
pub(in crate::agent) async fn wait_for(parts: &ImageServices, reference: &str) -> Option<Image> {
    let mut loading = parts.images.loading.subscribe();
    if !*loading.borrow_and_update() {
        return None;
    }
    let loaded = async {
        loop {
            let is_loading = *loading.borrow_and_update();
            let found = parts.runtime.image(reference).await.ok()?;
            if found.is_some() || !is_loading {
                return found.filter(|image| parts.puller.may_use(image, &[]));
            }
            loading.changed().await.ok()?;
        }
    };
    timeout(POD_WAIT_TIMEOUT, loaded).await.ok().flatten()
}

/// The image from the loader or from `pull`, whichever has it first. A failed pull waits for the loader.
pub(in crate::agent) async fn or_pull(
    parts: &ImageServices,
    reference: &str,
    pull: impl Future<Output = Result<Image, Error>>,
) -> Result<Image, Error> {
    let mut loaded = std::pin::pin!(wait_for(parts, reference));
    let mut pull = std::pin::pin!(pull);
    tokio::select! {
        biased;
        image = &mut loaded => match image {
            Some(image) => Ok(image),
            None => pull.await,
        },
        pulled = &mut pull => match pulled {
            Err(error) => loaded.await.ok_or(error),
            pulled => pulled,
        },
    }
}

impl FolderLoader {
    pub(in crate::agent) fn new(node: NodeImages, data: &Path) -> Self {
        Self { node, folder: data.join(FOLDER), previous: None, failures: BTreeMap::new() }
    }

    /// Loads the new and changed archives, in the order of their names.
    pub(in crate::agent) async fn scan(&mut self) -> Result<(), Error> {
        let result = self.load_due_archives().await;
        self.node.0.images.loading.send_replace(false);
        result
    }

    async fn load_due_archives(&mut self) -> Result<(), Error> {
        let folder = self.folder.clone();
        let files = spawn_blocking(move || list_archives(&folder)).await;
        let files = files.unwrap_or_else(|error| Err(io::Error::other(error)));
        let files = files.map_err(|error| Error::System(format!("{}: {error}", self.folder.display())))?;
        let imports = self.node.0.images.clone();
        if self.previous.is_none() {
            let present = self.node.0.runtime.images().await?.into_iter().map(|image| image.id).collect_tree();
            imports.update_index(|index| index.retain_present(&present));
        }
        imports.update_index(|index| index.archives.retain(|name, _| files.contains_key(name)));
        self.failures.retain(|name, failure| files.get(name) == Some(&failure.version));
        for (name, version) in &files {
            if self.is_due(name, *version) {
                imports.loading.send_replace(true);
                self.load(name, *version).await;
            }
        }
        self.previous = Some(files);
        Ok(())
    }

    fn is_due(&self, name: &str, version: FileVersion) -> bool {
        let loaded = self.node.0.images.index.lock().archives.get(name).map(|archive| archive.version);
        // A file that changed since the last scan may still be being copied.
        let is_stable = self.previous.as_ref().is_none_or(|previous| previous.get(name) == Some(&version));
        let may_retry = self.failures.get(name).is_none_or(|failure| {
            RETRY_DELAYS.get(failure.attempts - 1).is_some_and(|delay| failure.at.elapsed() >= *delay)
        });
        loaded != Some(version) && is_stable && may_retry
    }

    async fn load(&mut self, name: &str, version: FileVersion) {
        let path = self.folder.join(name);
        tracing::info!(archive = %path.display(), size_bytes = version.size_bytes, "loading image archive");
        match self.import(&path, version).await {
            Ok(images) => {
                let names: Vec<String> = images.iter().flat_map(display_names).collect();
                tracing::info!(archive = %path.display(), ?names, "loaded image archive");
                let loaded = LoadedArchive { version, images: images.into_iter().map(|image| image.id).collect_tree() };
                self.node.0.images.update_index(|index| drop(index.archives.insert(name.to_owned(), loaded)));
                self.failures.remove(name);
            }
            Err(reason) => {
                tracing::warn!(archive = %path.display(), reason, "failed to load image archive");
                let attempts = self.failures.get(name).map_or(1, |failure| failure.attempts + 1);
                let unreported = Some(format!("Failed to load image archive {name}: {reason}"));
                self.failures
                    .insert(name.to_owned(), FailedArchive { version, attempts, at: Instant::now(), unreported });
            }
        }
    }

    async fn import(&self, path: &Path, version: FileVersion) -> Result<Vec<Image>, String> {
        if !has_suffix(&path.to_string_lossy(), &SUPPORTED) {
            return Err(format!("unsupported file type; use an archive that ends in {}", SUPPORTED.join(", ")));
        }
        // The extracted archive and the unpacked layers exist side by side.
        check_free_space(&self.node.0, version.size_bytes.saturating_mul(2)).await?;
        self.node.import(path).await.map_err(|error| error.to_string())
    }

    /// Records failures as events of the Node. At the first start the Node does not exist yet; a later call succeeds.
    pub(in crate::agent) async fn report_failures(&mut self) {
        let parts = &self.node.0;
        for failure in self.failures.values_mut() {
            let Some(message) = failure.unreported.clone() else { continue };
            let key = ObjectKey::new(id::NODES, "", &parts.node.name);
            let Some(uid) = parts.objects.get(&key).map(|node| node.object().uid().to_owned()) else { return };
            let regarding = Box::new(Regarding {
                key,
                uid,
                api_version: "v1".into(),
                kind: "Node".into(),
                field_path: String::new(),
            });
            let event = Command::Event { regarding, warning: true, reason: "FailedLoadImageArchive".into(), message };
            let identity = format!("system:node:{}", parts.node.name);
            if !matches!(timeout(EVENT_TIMEOUT, parts.executor.execute(&identity, 0, event)).await, Ok(Ok(_))) {
                return;
            }
            failure.unreported = None;
        }
    }
}

/// The archives in `folder` and its subdirectories, by relative path. Hidden files are skipped and links are followed.
fn list_archives(folder: &Path) -> io::Result<BTreeMap<String, FileVersion>> {
    let mut archives = BTreeMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        let entries = match fs::read_dir(folder.join(&directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries.flatten().filter(|entry| !entry.file_name().to_string_lossy().starts_with('.')) {
            let Ok(file) = fs::metadata(entry.path()) else { continue };
            let relative = directory.join(entry.file_name());
            let name = relative.to_string_lossy().into_owned();
            if file.is_dir() && relative.components().count() < MAX_DEPTH {
                pending.push(relative);
            } else if file.is_file() && (has_suffix(&name, &SUPPORTED) || has_suffix(&name, &UNSUPPORTED)) {
                archives.insert(name, FileVersion::of(&file));
            }
            if archives.len() > MAX_ARCHIVES {
                return Err(io::Error::other(format!("the folder holds more than {MAX_ARCHIVES} archives")));
            }
        }
    }
    Ok(archives)
}

fn has_suffix(name: &str, suffixes: &[&str]) -> bool {
    let name = name.to_ascii_lowercase();
    suffixes.iter().any(|suffix| name.ends_with(suffix))
}
