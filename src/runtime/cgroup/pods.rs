//! Groups of pods and of their classes, with values: what pods ask for counts between them, not only between the containers of
//! one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{GroupValues, Usage, set, set_shares, usage};
use crate::PodRuntimeSpec;
use crate::oci::resources::{quota_of, shares_of};
use crate::stats::files::KernelFiles;
use crate::stats::meter::Meter;
use shoal_model::CollectTree as _;

/// Shares of one core.
const CORE: u64 = 1_024;
/// The class of pods that ask for nothing.
const BEST_EFFORT: &str = "besteffort";

/// The groups below the node's own for pods.
pub struct PodGroups {
    root: PathBuf,
    /// Most processes and threads of one pod.
    processes: Option<u64>,
    /// Shares of each pod of a class, by its group below the root.
    shares: Mutex<BTreeMap<PathBuf, u64>>,
    /// Reads the counters of these groups.
    pub(crate) meter: Arc<Meter>,
}

impl PodGroups {
    /// The groups below `root`, in which `pods` have theirs already; all together have at most `memory_bytes`.
    ///
    /// # Errors
    /// Where the kernel refuses.
    pub fn open(
        root: &Path,
        memory_bytes: u64,
        processes: Option<u64>,
        pods: impl Iterator<Item = PodRuntimeSpec>,
    ) -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        set(root, &GroupValues { shares: cores * CORE, memory_bytes, ..GroupValues::default() })?;
        let meter = Meter::new(KernelFiles::of_host(super::is_v2()), root, crate::clock::uptime);
        let pods = pods.inspect(|pod| meter.add(pod));
        let shares = pods.map(|pod| (group_of(&pod), shares_of(&pod.resources))).collect_tree();
        Ok(Self { root: Path::new("/").join(root), processes, shares: Mutex::new(shares), meter })
    }

    /// Makes a pod's group.
    ///
    /// # Errors
    /// Where the kernel refuses.
    pub fn add(&self, pod: &PodRuntimeSpec) -> io::Result<()> {
        let group = group_of(pod);
        let shares = shares_of(&pod.resources);
        let values = GroupValues {
            shares,
            quota: quota_of(&pod.resources),
            memory_bytes: pod.resources.memory_limit_bytes,
            processes: self.processes,
            swap_bytes: Some(pod.resources.swap_bytes.unwrap_or(0)),
        };
        set(&self.root.join(&group), &values)?;
        super::hugetlb::set(&self.root.join(&group), &pod.huge_pages)?;
        self.shares.lock().insert(group.clone(), shares);
        self.meter.add(pod);
        self.weigh(&group)
    }

    /// Forgets a pod whose group was removed.
    ///
    /// # Errors
    /// Where the kernel refuses.
    pub fn forget(&self, pod: &PodRuntimeSpec) -> io::Result<()> {
        let group = group_of(pod);
        self.shares.lock().remove(&group);
        self.meter.forget(&pod.pod_uid);
        self.weigh(&group)
    }

    /// Gives the class of a pod's group the weight of all that is in it. Pods without a class stand beside the classes.
    fn weigh(&self, group: &Path) -> io::Result<()> {
        let Some(class) = group.parent().filter(|class| !class.as_os_str().is_empty()) else { return Ok(()) };
        let shares = if class == Path::new(BEST_EFFORT) {
            0
        } else {
            self.shares.lock().iter().filter(|(group, _)| group.starts_with(class)).map(|(_, one)| one).sum()
        };
        set_shares(&self.root.join(class), shares)
    }
}

/// What a pod uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodUsage {
    /// All of it.
    pub whole: Usage,
    /// Each of its containers.
    pub containers: BTreeMap<String, Usage>,
}

/// What the pod in `group` uses, whose containers have groups called `<name>.<attempt>` in there.
pub fn usage_of(group: &Path) -> PodUsage {
    let mut containers: BTreeMap<String, Usage> = BTreeMap::new();
    for name in names_in(group) {
        let (container, used) = (name.rsplit_once('.').map_or(&*name, |(name, _)| name), usage(&group.join(&name)));
        // Only one incarnation has processes; what is left of others is nothing.
        let known = containers.entry(container.to_owned()).or_default();
        if used.processes > 0 || *known == Usage::default() {
            *known = used;
        }
    }
    PodUsage { whole: usage(group), containers }
}

fn names_in(group: &Path) -> BTreeSet<String> {
    let entries = super::directories(group).into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| name.contains('.')).collect_tree()
}

fn group_of(pod: &PodRuntimeSpec) -> PathBuf {
    PathBuf::from(pod.cgroup.trim_start_matches('/'))
}
