//! The symbolic links that pods see in `/var/log/containers`. Log shippers read a container's pod and namespace from their names.
//!
//! As under a kubelet, the targets are absolute paths below `/var/log/pods`. They resolve in pods, not on the host.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::var_log::{LINKS_DIRECTORY, POD_LOGS};
use crate::directory::Directory;
use crate::images::Digest;
use shoal_model::CollectTree as _;

const SUFFIX: &str = ".log";
/// Maximum length of a file name, in bytes.
const MAX_NAME_BYTES: usize = 255;

/// Creates the link to the log at `path`, unless it exists.
pub(super) fn add(path: &Path) -> io::Result<()> {
    let (root, relative) = super::split(path)?;
    link_name(relative).map_or(Ok(()), |name| create(&open_or_create(root)?, &name, relative))
}

/// Removes the link to the log at `path`.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let (root, relative) = super::split(path)?;
    match (link_name(relative), open(root)?) {
        (Some(name), Some(links)) => links.unlink(name),
        _ => Ok(()),
    }
}

/// Removes the links to all logs in a pod's log directory.
pub(super) fn remove_pod(directory: &Path) -> io::Result<()> {
    let (Some(root), Some(pod)) = (directory.parent(), directory.file_name()) else { return Ok(()) };
    let Some(links) = open(root)? else { return Ok(()) };
    let prefix = Path::new(POD_LOGS).join(pod);
    links_below(&links, &prefix)?.iter().try_for_each(|name| links.unlink(name))
}

/// Creates the missing links to the logs below `root`, and removes the links whose log is gone.
pub(super) fn sync(root: &Path) -> io::Result<()> {
    let links = open_or_create(root)?;
    // Listed before the logs, so that the link of a container that starts meanwhile is not removed.
    let existing = links_below(&links, Path::new(POD_LOGS))?;
    let logs = list_logs(&Directory::open(root)?)?.into_iter();
    let wanted: BTreeMap<String, PathBuf> = logs.filter_map(|log| Some((link_name(&log)?, log))).collect_tree();
    for stale in existing.iter().filter(|name| !wanted.contains_key(&*name.to_string_lossy())) {
        links.unlink(stale)?;
    }
    wanted.iter().try_for_each(|(name, log)| create(&links, name, log))
}

/// `POD_NAMESPACE_CONTAINER-ID.log` for `NAMESPACE_POD_UID/CONTAINER/N.log`. Shippers require an ID of 64 hex digits.
fn link_name(relative: &Path) -> Option<String> {
    let text = relative.to_str()?;
    let (pod_directory, rest) = text.split_once('/')?;
    let (container, _) = rest.split_once('/')?;
    let (namespace, rest) = pod_directory.split_once('_')?;
    let (pod, _) = rest.split_once('_')?;
    let id = Digest::of(text.as_bytes()).hex();
    // A name that is too long loses the end of the pod's name, so that it stays unique and can still be parsed.
    let tail = format!("_{namespace}_{container}-{id}{SUFFIX}");
    let pod = pod.get(..MAX_NAME_BYTES.saturating_sub(tail.len())).unwrap_or(pod);
    Some(format!("{}{tail}", pod.trim_end_matches(['-', '.'])))
}

/// The current log files, relative to `root`. A rotated file counts for its log, which is absent during a rotation.
fn list_logs(root: &Directory) -> io::Result<BTreeSet<PathBuf>> {
    // Pods are removed concurrently, and a shipper may have stored files of its own here.
    let names = |path: &Path| root.enter(path).and_then(|directory| directory.names()).unwrap_or_default();
    let mut logs = BTreeSet::new();
    for pod in root.names()?.into_iter().map(PathBuf::from) {
        for container in names(&pod).into_iter().map(|name| pod.join(name)) {
            for file in names(&container) {
                let attempt = file.to_str().and_then(|file| file.split_once(SUFFIX)?.0.parse().ok());
                logs.extend(attempt.map(|attempt: u32| container.join(format!("{attempt}{SUFFIX}"))));
            }
        }
    }
    Ok(logs)
}

fn links_below(links: &Directory, prefix: &Path) -> io::Result<Vec<OsString>> {
    let mut names = links.names()?;
    names.retain(|name| links.target(name).is_some_and(|target| target.starts_with(prefix)));
    Ok(names)
}

fn create(links: &Directory, name: &str, relative: &Path) -> io::Result<()> {
    match links.link(name, Path::new(POD_LOGS).join(relative)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

fn open(root: &Path) -> io::Result<Option<Directory>> {
    match Directory::open(&root.with_file_name(LINKS_DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

fn open_or_create(root: &Path) -> io::Result<Directory> {
    let path = root.with_file_name(LINKS_DIRECTORY);
    fs::create_dir_all(&path)?;
    Directory::open(&path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::{LogFiles, LogSource as _, container_path, pod_directory};

    fn write_log(root: &Path, pod: &str, attempt: u32) -> PathBuf {
        let path = container_path(&pod_directory(root, "shop", pod, "u-1"), "app", attempt);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "").unwrap();
        path
    }

    fn targets(root: &Path) -> Vec<String> {
        let links = open(root).unwrap().unwrap();
        let targets = links.names().unwrap().into_iter().filter_map(|name| links.target(name));
        targets.map(|target| target.display().to_string()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn links_are_removed_with_their_container_or_pod() {
        let data = tempfile::tempdir().unwrap();
        let root = data.path().join("logs");
        let logs = [write_log(&root, "web", 0), write_log(&root, "web", 1), write_log(&root, "db", 0)];
        logs.iter().chain(&logs).for_each(|log| LogFiles.link(log).unwrap());
        LogFiles.remove(&logs[0]).unwrap();
        assert_eq!(targets(&root), ["/var/log/pods/shop_db_u-1/app/0.log", "/var/log/pods/shop_web_u-1/app/1.log"]);
        LogFiles.remove_pod(&root.join("shop_web_u-1")).unwrap();
        assert_eq!(targets(&root), ["/var/log/pods/shop_db_u-1/app/0.log"]);
    }

    #[test]
    fn sync_links_adopted_logs_and_removes_only_stale_links() {
        let data = tempfile::tempdir().unwrap();
        let root = data.path().join("logs");
        let gone = write_log(&root, "gone", 0);
        LogFiles.link(&gone).unwrap();
        fs::remove_file(gone).unwrap();
        let rotating = write_log(&root, "web", 3);
        fs::rename(&rotating, rotating.with_extension("log.1")).unwrap();
        let positions = data.path().join(LINKS_DIRECTORY).join("positions.log");
        fs::write(&positions, "").unwrap();
        LogFiles.sync_links(&root).unwrap();
        assert_eq!(targets(&root), ["/var/log/pods/shop_web_u-1/app/3.log"]);
        assert!(positions.exists());
    }

    #[test]
    fn link_names_have_the_kubelet_format_and_fit_a_file_name() {
        let name = link_name(Path::new("shop_web-0_u-1/app/0.log")).unwrap();
        let id = name.strip_prefix("web-0_shop_app-").unwrap().strip_suffix(".log").unwrap();
        assert!(id.len() == 64 && id.bytes().all(|digit| digit.is_ascii_hexdigit()), "{name}");
        let long = link_name(Path::new(&format!("shop_{}_u-1/app/0.log", "p".repeat(200)))).unwrap();
        assert!(long.len() == MAX_NAME_BYTES && long.contains("p_shop_app-"), "{long}");
    }
}
