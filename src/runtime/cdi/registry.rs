//! Reads the CDI directories, and resolves device names into edits.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::edits::ContainerEdits;
use super::host;
use super::spec::{CdiSpec, SpecDevice};
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_node::devices::DescribedDevice;

/// The size of one file. NVIDIA's generator writes about 1 KiB per library and device.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// The size of all files together.
const MAX_TOTAL_BYTES: u64 = 64 << 20;
/// The files of one directory. DRA drivers write one for each claim.
const MAX_FILES: usize = 4_096;
/// The problems that the error about an unresolvable device quotes.
const MAX_QUOTED_PROBLEMS: usize = 2;

/// The parsed files. A scan reads only those that have changed.
#[derive(Debug, Default)]
pub struct SpecCache {
    files: BTreeMap<PathBuf, (FileVersion, Result<Arc<CdiSpec>, String>)>,
}

/// The inode, the size and the time of the last change.
type FileVersion = (u64, u64, i64, i64);

/// The devices that the directories described at one time.
#[derive(Debug, Default)]
pub struct CdiRegistry {
    /// By qualified name: `vendor/class=name`.
    devices: BTreeMap<String, Definition>,
    /// The kinds that the first directory describes.
    static_kinds: BTreeSet<String>,
    problems: BTreeSet<String>,
}

#[derive(Debug)]
struct Definition {
    spec: Arc<CdiSpec>,
    index: usize,
    file: PathBuf,
    /// The position of the file's directory in the list.
    priority: usize,
    /// Another file of the same directory that defines the device, which makes it unusable.
    rival: Option<PathBuf>,
}

impl SpecCache {
    /// Reads the `.json` and `.yaml` files. A device of a later directory overrides one of an earlier directory.
    pub fn scan(&mut self, directories: &[PathBuf]) -> CdiRegistry {
        let mut registry = CdiRegistry::default();
        let mut before = std::mem::take(&mut self.files);
        let mut total_bytes = 0;
        for (priority, directory) in directories.iter().enumerate() {
            for (path, found) in list(directory, &mut registry.problems) {
                total_bytes += if found.len() > MAX_FILE_BYTES { 0 } else { found.len() };
                if total_bytes > MAX_TOTAL_BYTES {
                    let limit = MAX_TOTAL_BYTES >> 20;
                    registry.problems.insert(format!("{}: the CDI files exceed {limit} MiB", directory.display()));
                    break;
                }
                let version = (found.ino(), found.len(), found.ctime(), found.ctime_nsec());
                // A failure is not cached if it may be transient, such as a lack of file descriptors.
                let cached = before.remove(&path).filter(|(known, _)| *known == version).map(|(_, parsed)| parsed);
                match cached.map_or_else(|| load(&path), Ok) {
                    Ok(parsed) => {
                        registry.add(&path, priority, &parsed);
                        self.files.insert(path, (version, parsed));
                    }
                    Err(error) => registry.add(&path, priority, &Err(error.to_string())),
                }
            }
        }
        registry.report_conflicts();
        registry
    }
}

impl CdiRegistry {
    /// The files and devices that are ignored, each with its path and the cause.
    pub fn problems(&self) -> &BTreeSet<String> {
        &self.problems
    }

    /// All kinds, each with whether the first directory describes it.
    pub fn kinds(&self) -> BTreeMap<&str, bool> {
        let kinds = self.devices.values().map(|definition| definition.spec.kind.as_str());
        kinds.map(|kind| (kind, self.static_kinds.contains(kind))).collect_tree()
    }

    /// The usable devices of one kind. It checks their nodes on the host.
    pub fn describe(&self, kind: &str) -> Vec<DescribedDevice> {
        let of_kind = self.devices.values().filter(|one| one.spec.kind == kind && one.rival.is_none());
        let resolve_links = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let describe = |definition: &Definition| {
            let SpecDevice { name, container_edits, .. } = definition.device()?;
            let mut needed = container_edits.device_nodes.iter().chain(&definition.spec.container_edits.device_nodes);
            Some(DescribedDevice {
                name: name.clone(),
                nodes: container_edits.device_nodes.iter().map(|node| resolve_links(node.source())).collect_tree(),
                fault: needed.find_map(|node| host::complete(node).err()),
            })
        };
        of_kind.filter_map(describe).collect()
    }

    /// The edits of the named devices, in their order, with complete device nodes.
    pub fn resolve(&self, names: &[String], on_node: &dyn Fn(&Path) -> PathBuf) -> Result<ContainerEdits, String> {
        let mut edits = ContainerEdits::default();
        let mut files = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut missing = Vec::new();
        for name in names.iter().filter(|name| seen.insert(*name)) {
            let usable = self.devices.get(name).filter(|definition| definition.rival.is_none());
            let Some((definition, device)) = usable.and_then(|one| Some((one, one.device()?))) else {
                missing.push(name.as_str());
                continue;
            };
            if files.insert(&definition.file) {
                edits.append(&definition.spec.container_edits);
            }
            edits.append(&device.container_edits);
            if edits.intel_rdt || edits.net_devices {
                return Err(format!("CDI device {name} needs intelRdt or netDevices, which are not supported"));
            }
        }
        if !missing.is_empty() {
            let quoted = self.problems.iter().take(MAX_QUOTED_PROBLEMS).map(|problem| format!("; ignored {problem}"));
            return Err(format!("unresolvable CDI devices {}{}", missing.join(", "), quoted.collect::<String>()));
        }
        for node in &mut edits.device_nodes {
            node.host_path = on_node(node.source());
            *node = host::complete(node)?;
        }
        edits.mounts.iter_mut().for_each(|mount| mount.host_path = on_node(&mount.host_path));
        edits.hooks.iter_mut().for_each(|hook| hook.path = on_node(&hook.path));
        Ok(edits)
    }

    fn add(&mut self, file: &Path, priority: usize, parsed: &Result<Arc<CdiSpec>, String>) {
        let spec = match parsed {
            Ok(spec) => spec,
            Err(error) => {
                self.problems.insert(format!("{}: {error}", file.display()));
                return;
            }
        };
        if priority == 0 {
            self.static_kinds.insert(spec.kind.clone());
        }
        for (index, device) in spec.devices.iter().enumerate() {
            let name = format!("{}={}", spec.kind, device.name);
            let rival = self.devices.get(&name).filter(|known| known.priority == priority);
            let rival = rival.map(|known| known.file.clone());
            self.devices.insert(name, Definition { spec: spec.clone(), index, file: file.into(), priority, rival });
        }
    }

    /// Reports one conflict for each pair of files.
    fn report_conflicts(&mut self) {
        let mut pairs = BTreeSet::new();
        for (name, Definition { file, rival, .. }) in &self.devices {
            if let Some(rival) = rival.as_ref().filter(|rival| pairs.insert((file, *rival))) {
                self.problems.insert(format!("{}: device {name} conflicts with {}", file.display(), rival.display()));
            }
        }
    }
}

impl Definition {
    fn device(&self) -> Option<&SpecDevice> {
        self.spec.devices.get(self.index)
    }
}

/// The specification files of a directory, sorted. A missing directory has none.
fn list(directory: &Path, problems: &mut BTreeSet<String>) -> Vec<(PathBuf, Metadata)> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) => {
            problems
                .extend((error.kind() != io::ErrorKind::NotFound).then(|| format!("{}: {error}", directory.display())));
            return Vec::new();
        }
    };
    let mut files = Vec::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("json" | "yaml") if files.len() == MAX_FILES => {
                problems.insert(format!("{}: more than {MAX_FILES} files", directory.display()));
                break;
            }
            Some("json" | "yaml") => files.extend(fs::metadata(&path).ok().map(|found| (path, found))),
            // Other runtimes ignore these files without a message.
            Some(other) if ["json", "yaml", "yml"].contains(&other.to_ascii_lowercase().as_str()) => {
                problems.insert(format!("{}: the name must end in .json or .yaml", path.display()));
            }
            _ => {}
        }
    }
    files.retain(|(_, found)| found.is_file());
    files.shared_sort_by(|left, right| left.0.cmp(&right.0));
    files
}

/// The outer error is a failure to read the file, and the inner one a fault of its content.
fn load(path: &Path) -> io::Result<Result<Arc<CdiSpec>, String>> {
    // The file may have been replaced by a FIFO since it was listed.
    let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Ok(Err(format!("the file exceeds {} MiB", MAX_FILE_BYTES >> 20)));
    }
    Ok(CdiSpec::parse(&bytes).map(Arc::new))
}
