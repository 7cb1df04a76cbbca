//! Decides where the data of each mount lives, and which services must share a node.
//!
//! A namespace user cannot list nodes. A pod is therefore tied to a node by naming a PersistentVolumeClaim: the scheduler
//! places all pods of a local volume on its node, whether or not they mount it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};

use super::facts::{LocalContent, ProjectFacts};
use super::keys::{KeyTracker, ModelKey};
use super::names::{BIND_ANNOTATION, external_name, object_name};
use crate::project::Project;

const DEFAULT_SIZE: &str = "1Gi";
/// Host paths that every node has, and that hold no data of the project.
const SYSTEM_PATHS: [&str; 6] =
    ["/etc/localtime", "/etc/timezone", "/lib/modules", "/proc", "/sys", "/usr/share/zoneinfo"];

#[derive(Clone)]
pub(super) enum Backing {
    Claim {
        name: String,
        sub_path: Option<String>,
    },
    Host(String),
    /// A path on the client, shipped in a ConfigMap.
    Shipped(String),
    Memory,
    /// Any other volume source of a pod.
    Inline(Value),
}

#[derive(Clone)]
pub(super) struct PlannedMount<'a> {
    pub key: ModelKey<'a>,
    pub backing: Backing,
    pub is_read_only: bool,
}

pub(super) struct ProjectStorage<'a> {
    project: &'a Project,
    facts: &'a ProjectFacts,
    root: ModelKey<'a>,
    /// The paths on the client that some service mounts for writing.
    writable: BTreeSet<String>,
    /// The sizes of the claims to create.
    sizes: BTreeMap<String, String>,
    /// The claims that replace a directory on the client.
    directories: BTreeSet<String>,
    /// By service.
    mounts: BTreeMap<String, Vec<PlannedMount<'a>>>,
    /// The services that depend on each claim.
    users: BTreeMap<String, BTreeSet<String>>,
}

/// The paths on the client whose content a translation needs.
pub fn local_paths(project: &Project) -> BTreeSet<String> {
    let tracker = KeyTracker::new(project);
    let root = tracker.root();
    let mut paths: BTreeSet<_> = local_binds(project, &root).into_iter().map(|(path, _)| path).collect();
    for section in ["secrets", "configs"] {
        paths.extend(root.get(section).children().iter().filter_map(|entry| entry.get("file").text()));
    }
    paths
}

impl<'a> ProjectStorage<'a> {
    pub fn plan(project: &'a Project, facts: &'a ProjectFacts, root: &ModelKey<'a>) -> Self {
        let binds = local_binds(project, root).into_iter();
        let writable = binds.filter_map(|(path, is_read_only)| (!is_read_only).then_some(path)).collect();
        let mut storage = Self {
            project,
            facts,
            root: root.clone(),
            writable,
            sizes: BTreeMap::new(),
            directories: BTreeSet::new(),
            mounts: BTreeMap::new(),
            users: BTreeMap::new(),
        };
        for service in root.get("services").children() {
            let mounts = storage.plan_service(&service);
            for mount in &mounts {
                storage.add_user(&service, mount);
            }
            storage.mounts.insert(service.name().to_owned(), mounts);
        }
        storage
    }

    pub fn mounts(&self, service: &str) -> &[PlannedMount<'a>] {
        self.mounts.get(service).map_or(&[], Vec::as_slice)
    }

    pub fn claims(&self) -> Vec<Value> {
        let claim = |(name, size): (&String, &String)| {
            let pinned = (*name == self.host_claim()).then_some("true");
            let bind = self.directories.contains(name).then_some("true");
            json!({
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": { "name": name, "annotations": { "local.shoal.dev/pinned": pinned, BIND_ANNOTATION: bind } },
                "spec": {
                    "accessModes": ["ReadWriteOnce"],
                    "resources": { "requests": { "storage": size } },
                    // The default class may be network storage, which ties a pod to no node.
                    "storageClassName": pinned.map(|_| "local"),
                },
            })
        };
        self.sizes.iter().map(claim).collect()
    }

    /// The claims that place a service: those shared within its group. If A and B each share a volume with C, and were
    /// scheduled independently, C would fit on no node.
    pub fn placing_claims(&self, service: &str) -> BTreeSet<&str> {
        let host_claim = self.host_claim();
        let mut open: Vec<_> =
            self.users.iter().filter(|(name, users)| users.len() > 1 || **name == host_claim).collect();
        // An external claim may be reachable from all nodes.
        open.retain(|(name, _)| self.sizes.contains_key(*name));
        let mut group = BTreeSet::from([service]);
        let mut claims = BTreeSet::new();
        while let Some(at) = open.iter().position(|(_, users)| users.iter().any(|user| group.contains(user.as_str()))) {
            let (name, users) = open.swap_remove(at);
            group.extend(users.iter().map(String::as_str));
            claims.insert(name.as_str());
        }
        claims
    }

    /// Includes the mounts of `volumes_from`. Of two with one target, the nearer wins.
    fn plan_service(&mut self, service: &ModelKey<'a>) -> Vec<PlannedMount<'a>> {
        let mut mounts = Vec::new();
        let mut targets = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut open = vec![(service.clone(), false)];
        while let Some((owner, is_read_only)) = open.pop() {
            for key in
                owner.get("volumes").children().into_iter().filter(|key| targets.insert(key.get("target").text()))
            {
                let is_read_only = key.get("read_only").is_true() || is_read_only;
                mounts.extend(self.backing(&owner, &key).map(|backing| PlannedMount { key, backing, is_read_only }));
            }
            for entry in owner.get("volumes_from").children() {
                let text = entry.text().unwrap_or_default();
                let (name, mode) = text.split_once(':').unwrap_or((&text, ""));
                let other = self.root.get("services").get(name);
                if !other.is_set() {
                    entry.fail("only the volumes of a service of this project can be mounted");
                } else if seen.insert(name.to_owned()) {
                    open.push((other, is_read_only || mode == "ro"));
                }
            }
        }
        mounts
    }

    fn add_user(&mut self, service: &ModelKey<'_>, mount: &PlannedMount<'_>) {
        let claim = match &mount.backing {
            Backing::Claim { name, .. } if is_global(service) && self.sizes.contains_key(name) => {
                return mount
                    .key
                    .fail("a volume is on one node, and a global service runs on all; use an absolute host path");
            }
            Backing::Claim { name, .. } => name.clone(),
            Backing::Host(path)
                if !is_global(service) && !SYSTEM_PATHS.iter().any(|at| Path::new(path).starts_with(at)) =>
            {
                mount
                    .key
                    .note(&format!("{path} is a path on a node; the service stays on the node where it first runs"));
                self.sizes.insert(self.host_claim(), "16Mi".to_owned());
                self.host_claim()
            }
            _ => return,
        };
        self.users.entry(claim).or_default().insert(service.name().to_owned());
    }

    fn backing(&mut self, service: &ModelKey<'_>, key: &ModelKey<'_>) -> Option<Backing> {
        match (key.get("type").text().unwrap_or_default().as_str(), key.get("source").text()) {
            ("tmpfs", _) => return Some(Backing::Memory),
            ("image", Some(image)) => return Some(Backing::Inline(json!({ "image": { "reference": image } }))),
            ("volume", Some(name)) => return self.named_volume(&name),
            ("volume", None) if is_global(service) || replicas(service).is_some_and(|count| count > 1) => {
                key.note("each replica gets its own anonymous volume, whose data is lost when its pod is replaced");
                return Some(Backing::Inline(json!({ "emptyDir": {} })));
            }
            ("volume", None) => {
                let name = format!("{}:{}:{}", self.project.name, service.name(), key.get("target").text()?);
                return Some(self.claim(object_name(&name), None, None));
            }
            ("bind", Some(path)) if path.ends_with("/docker.sock") || path.ends_with("/podman.sock") => {
                key.fail("Docker does not run the cluster's containers, so this socket cannot show or control them");
            }
            ("bind", Some(path)) if is_local(self.project, &path) => return self.local_path(service, key, path),
            ("bind", Some(path)) if path.starts_with('/') => return Some(Backing::Host(path)),
            _ => key.fail("a node cannot mount this source; use a volume, a relative path or a Linux path"),
        }
        None
    }

    fn named_volume(&mut self, name: &str) -> Option<Backing> {
        let volume = self.root.get("volumes").get(name);
        let name = volume.get("name").text().unwrap_or_else(|| format!("{}_{name}", self.project.name));
        if volume.get("external").is_true() {
            let name = external_name(&name);
            if !self.facts.claims.contains(&name) {
                volume.note(&format!("its services start only if the PersistentVolumeClaim {name} exists"));
            }
            return Some(Backing::Claim { name, sub_path: None });
        }
        let options = volume.get("driver_opts");
        let is_plain = volume.get("driver").text().is_none_or(|driver| driver == "local");
        if is_plain && options.children().is_empty() {
            return Some(self.claim(object_name(&name), None, volume.get("labels").get("shoal.dev/size").text()));
        }
        let device = options.get("device").text().unwrap_or_default();
        let flags = options.get("o").value.as_str().unwrap_or_default();
        let server = flags.split(',').find_map(|flag| flag.strip_prefix("addr="));
        match (options.get("type").text().as_deref(), server) {
            (Some("nfs" | "nfs4"), Some(server)) if is_plain => {
                options.get("o").warn("of the mount options, only addr and ro are applied");
                let is_read_only = flags.split(',').any(|flag| flag == "ro");
                let nfs = json!({ "server": server, "path": device.trim_start_matches(':'), "readOnly": is_read_only });
                Some(Backing::Inline(json!({ "nfs": nfs })))
            }
            _ if is_plain && options.get("o").accept_if(&["bind", "bind,rw", "rw,bind"]) => Some(Backing::Host(device)),
            _ => {
                volume.fail(
                    "this driver or its options are not supported; create a PersistentVolumeClaim and set external",
                );
                None
            }
        }
    }

    fn local_path(&mut self, service: &ModelKey<'_>, key: &ModelKey<'_>, path: String) -> Option<Backing> {
        let content = self.facts.content(&path);
        if *content == LocalContent::Missing && *key.at("bind.create_host_path").value == false {
            key.fail(&format!("{path} does not exist"));
            return None;
        }
        if let Some(directory) = self.data_directory(&path) {
            let name = self.directory_claim(directory);
            self.directories.insert(name.clone());
            let state = if content.is_empty() { "is missing or empty" } else { "is not copied" };
            key.note(&format!("{path} {state}; a directory in the PersistentVolumeClaim {name} takes its place"));
            let below = relative_path(directory, Path::new(&path));
            return Some(self.claim(name, Some(below).filter(|below| !below.is_empty()), None));
        }
        let context = service.at("build.context").value.as_str();
        if context == Some(&path) {
            key.warn(
                "not mounted: it is the build context, so the files of the image are used, and changes are not kept",
            );
            return None;
        }
        Some(Backing::Shipped(path))
    }

    /// The directory, `path` or one above it, whose claim holds the data of `path`.
    fn data_directory<'p>(&self, path: &'p str) -> Option<&'p Path> {
        let content = self.facts.content(path);
        let is_writable = |directory: &Path| self.writable.contains(&*directory.to_string_lossy());
        let exists = |directory: &&Path| self.facts.claims.contains(&self.directory_claim(directory));
        let path = Path::new(path);
        // An existing claim wins, so that neither a new local file nor a new mount hides its data.
        match content {
            LocalContent::File(_) => None,
            _ if !content.is_empty() && !is_writable(path) => None,
            _ if !content.is_empty() => path.ancestors().filter(|above| is_writable(above)).find(exists),
            _ => path.ancestors().find(exists).or_else(|| {
                let is_data =
                    |above: &&Path| is_writable(above) && self.facts.content(&above.to_string_lossy()).is_empty();
                path.ancestors().filter(is_data).last().or(Some(path))
            }),
        }
    }

    /// The name does not depend on where the project is checked out.
    fn directory_claim(&self, directory: &Path) -> String {
        let own = &self.project.directory;
        let home = ["HOME", "USERPROFILE"].iter().find_map(|name| self.project.environment.get(*name)).map(Path::new);
        let is_nearby = own.parent().is_some_and(|parent| directory.starts_with(parent));
        let path = match home.filter(|home| !is_nearby && directory.starts_with(home)) {
            Some(home) => format!("~/{}", relative_path(home, directory)),
            None => relative_path(own, directory),
        };
        object_name(&format!("{}/{path}", self.project.name))
    }

    fn host_claim(&self) -> String {
        object_name(&format!("{} host paths", self.project.name))
    }

    fn claim(&mut self, name: String, sub_path: Option<String>, size: Option<String>) -> Backing {
        self.sizes.insert(name.clone(), size.unwrap_or_else(|| DEFAULT_SIZE.to_owned()));
        Backing::Claim { name, sub_path }
    }
}

pub(super) fn is_global(service: &ModelKey<'_>) -> bool {
    service.at("deploy.mode").accept_if(&["global"])
}

pub(super) fn replicas(service: &ModelKey<'_>) -> Option<u64> {
    service.at("deploy.replicas").number().or(service.get("scale").number())
}

/// The source of each bind mount from the client, and whether it is read-only.
fn local_binds(project: &Project, root: &ModelKey<'_>) -> Vec<(String, bool)> {
    let mounts = root.get("services").children().into_iter().flat_map(|service| service.get("volumes").children());
    let binds = mounts.filter(|mount| mount.get("type").accept_if(&["bind"]));
    let sources = binds.filter_map(|mount| Some((mount.get("source").text()?, mount.get("read_only").is_true())));
    sources.filter(|(path, _)| is_local(project, path)).collect()
}

/// An absolute path into the project, as from `${PWD}/conf`, counts too.
fn is_local(project: &Project, path: &str) -> bool {
    project.is_relative_bind(path)
        || (project.directory.parent().is_some() && Path::new(path).starts_with(&project.directory))
}

/// The way from `base` to `path`, with `/` on every system.
fn relative_path(base: &Path, path: &Path) -> String {
    let common = base.iter().zip(path).take_while(|(a, b)| a == b).count();
    let up = base.iter().skip(common).map(|_| "..".into());
    up.chain(path.iter().skip(common).map(|name| name.to_string_lossy())).collect::<Vec<_>>().join("/")
}
