//! Keeps an object that crashes a controller from stopping the control plane.
//!
//! A crash leaves a note in the data directory, and the next process adds it to its list of crashes. The list is a local
//! file and no object, because the crashes may have cost the cluster its quorum. Both files exist only after a crash.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use shoal_controllers::crashes::{ControllerWork, CrashList, CrashedWork};
use shoal_kube::object::Object;
use shoal_mesh::identity::write_private;
use shoal_model::json_text;
use shoal_store::Store;
use shoal_world::clock::Clock;
use shoal_world::crash_note;

const NOTE_FILE: &str = "controller-crash";
const LIST_FILE: &str = "controller-crashes.json";
const DISABLED: &str = "this node runs with --no-controllers; restart it without that flag after the repair";

/// Decides what this node's controllers may work on. The default allows everything and records nothing.
#[derive(Default)]
pub struct ControllerGuard {
    /// Set by `shoal up --no-controllers`, and with `is_api_only`.
    pub is_disabled: bool,
    /// Set by `shoal sandbox --no-controllers`. The controllers that the API needs run despite `is_disabled`.
    pub is_api_only: bool,
    crashes: watch::Sender<CrashList>,
    /// Spares healthy controllers the lock of `crashes`.
    has_crashes: AtomicBool,
    storage: Option<(PathBuf, Arc<dyn Clock>)>,
}

impl ControllerGuard {
    /// Loads the crashes of earlier processes. A damaged file counts as empty: it costs only further crashes.
    pub fn open(data: &Path, is_disabled: bool, is_api_only: bool, clock: Arc<dyn Clock>) -> Arc<Self> {
        let storage = Some((data.join(LIST_FILE), clock));
        let guard = Self { is_disabled: is_disabled || is_api_only, is_api_only, storage, ..Self::default() };
        let stored = std::fs::read(data.join(LIST_FILE)).ok().and_then(|bytes| json_text::read(&bytes).ok());
        guard.update(|list| list.merge(stored.unwrap_or_default()));
        let path = data.join(NOTE_FILE);
        let note = std::fs::read_to_string(&path);
        // The note is removed first, so that one crash cannot count twice.
        if let (Ok(note), Ok(())) = (note, std::fs::remove_file(&path)) {
            guard.record(&note);
        }
        if let Err(error) = crash_note::install(&path) {
            tracing::warn!(%error, "failed to install the handler that records the crashes of controllers");
        }
        if is_disabled {
            tracing::warn!("{DISABLED}");
        }
        Arc::new(guard)
    }

    /// Whether this node may start the controller.
    pub fn is_enabled(&self, controller: &str) -> bool {
        !self.is_disabled || (self.is_api_only && shoal_controllers::is_needed_by_api(controller))
    }

    /// Calls `compute`, and records `work` as the cause if that panics or ends the process.
    pub fn run<T>(&self, work: ControllerWork<'_>, compute: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(|| crash_note::during(&work, compute))).unwrap_or_else(|panic| {
            self.record(&format!("{work}\n"));
            resume_unwind(panic)
        })
    }

    /// See [`CrashList::skips`].
    pub fn skips(&self, work: ControllerWork<'_>) -> bool {
        self.has_crashes.load(Ordering::Relaxed) && self.crashes.borrow().skips(work)
    }

    /// See [`CrashList::isolates`].
    pub fn isolates(&self, controller: &str) -> bool {
        self.has_crashes.load(Ordering::Relaxed) && self.crashes.borrow().isolates(controller)
    }

    /// See [`CrashList::paused`].
    pub fn is_paused(&self, controller: &str) -> bool {
        self.has_crashes.load(Ordering::Relaxed) && self.crashes.borrow().paused().contains_key(controller)
    }

    /// The lines for `shoal status`.
    pub fn alarms(&self, store: &Store) -> Vec<String> {
        let skips = self.active_skips(store).into_iter().map(|(work, _)| work.describe_skip());
        let paused = self.crashes.borrow().paused().into_iter().map(|(controller, end)| {
            format!(
                "{controller} keeps crashing, and is paused until {}; look for a recently changed object",
                end.rfc3339()
            )
        });
        let is_in_repair = self.is_disabled && !self.is_api_only;
        is_in_repair.then(|| DISABLED.to_owned()).into_iter().chain(paused).chain(skips).collect()
    }

    /// The skips whose key is unchanged in `store`, each with its object.
    pub(super) fn active_skips(&self, store: &Store) -> Vec<(CrashedWork, Option<Object>)> {
        let list = self.crashes.borrow().clone();
        let find = |work: &CrashedWork| {
            let record = store.get(work.key.as_ref()?);
            let object = record.map(|record| Object::read(record.key.clone(), record.modified, record.value.clone()));
            work.is_version(object.as_ref()).then(|| (work.clone(), object))
        };
        list.skipped().into_iter().filter_map(find).collect()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<CrashList> {
        self.crashes.subscribe()
    }

    /// Changes the list, and saves it if it differs.
    pub(super) fn update(&self, change: impl FnOnce(&mut CrashList)) {
        let Some((path, _)) = &self.storage else { return };
        self.crashes.send_if_modified(|list| {
            let before = list.clone();
            change(list);
            self.has_crashes.store(!list.is_empty(), Ordering::Relaxed);
            let is_changed = *list != before;
            if is_changed && let Err(error) = save(path, list) {
                tracing::warn!(%error, "failed to save the list of controller crashes");
            }
            is_changed
        });
    }

    fn record(&self, note: &str) {
        let (Some(work), Some((_, clock))) = (CrashedWork::parse(note), &self.storage) else { return };
        let key = work.key.as_ref().map(ToString::to_string);
        tracing::error!(controller = work.controller, key, "a controller crashed");
        self.update(|list| list.record(clock.now(), work));
    }
}

fn save(path: &Path, list: &CrashList) -> Result<(), Box<dyn std::error::Error>> {
    if list.is_empty() {
        return Ok(std::fs::remove_file(path)?);
    }
    Ok(write_private(path, &serde_json::to_vec(list)?)?)
}
