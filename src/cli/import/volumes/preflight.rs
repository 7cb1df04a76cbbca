//! Decides which volumes are copied and how, and reports every known obstacle. It changes neither cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use super::pods::{CopyPod, with_timeout};
use super::program::SenderProgram;
use crate::arguments::import::ImportFlags;
use crate::backup::progress::describe_size;
use crate::client::{JSON, Session, escape};
use crate::failure::Failure;
use crate::import::stop::is_allowed;
use crate::import::transfer::{fits_trash, is_unchanged_import, probe, survey};
use shoal_import::objects::{ImportContext, object_key};
use shoal_import::report::ImportReport;
use shoal_import::stop::is_claim_stopped;
use shoal_import::volumes::copy_pod::{CopyPodOptions, default_image, manifest};
use shoal_import::volumes::{CopyAction, ExistingData, VolumeImport, manual_remedy};
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;
use shoal_plan::storage::moves::ActiveMove;
use shoal_runtime::images::toolbox;
use shoal_transfer::MAX_OPEN_IMPORTS;

/// A volume whose data is copied.
pub(super) struct PlannedCopy {
    pub volume: VolumeImport,
    pub overwrite: bool,
    /// `None` until a route is found. A volume without one blocks the import.
    pub route: Option<CopyRoute>,
    /// Whether the copy pod can mount the claim only after the workload has stopped.
    pub is_deferred: bool,
}

pub(super) enum CopyRoute {
    /// The target node reads this directory.
    Directory(String),
    Pod(Arc<CopyPod>),
}

pub(super) struct VolumePreflight<'a> {
    pub source: &'a Session,
    pub target: &'a Session,
    pub context: &'a ImportContext<'a>,
    /// The objects that an earlier import has stopped.
    pub stopped: &'a BTreeSet<ObjectKey>,
    pub flags: &'a ImportFlags,
    pub report: &'a mut ImportReport,
}

impl VolumePreflight<'_> {
    pub(super) async fn run(mut self, volumes: &[VolumeImport]) -> Result<Vec<PlannedCopy>, Failure> {
        let mut programs = Vec::new();
        if let Some(path) = &self.flags.copy_binary {
            let invalid = |error: std::io::Error| Failure::usage(format!("--copy-binary {}: {error}", path.display()));
            programs.push(Arc::new(SenderProgram::open(path).map_err(invalid)?));
        }
        let mut by_node = BTreeMap::<&str, Vec<&VolumeImport>>::new();
        for volume in volumes.iter().filter(|volume| !volume.node.is_empty()) {
            by_node.entry(&volume.node).or_default().push(volume);
        }
        let mut copies = Vec::new();
        for (node, volumes) in by_node {
            match self.check_node(node, &volumes).await {
                Ok(planned) => copies.extend(planned),
                Err(failure) => {
                    let problem = format!("the node cannot receive its volumes: {}", failure.message());
                    self.report
                        .decision(&node_key(node), format!("{problem}; --map-node OLD=NEW selects another node"));
                }
            }
        }
        if copies.iter().any(|copy| copy.route.is_none()) {
            programs.push(Arc::new(SenderProgram::open(Path::new("/proc/self/exe"))?));
            self.plan_pods(&mut copies, &programs, true).await;
            self.plan_pods(&mut copies, &programs, false).await;
        }
        Ok(copies)
    }

    async fn check_node(&mut self, node: &str, volumes: &[&VolumeImport]) -> Result<Vec<PlannedCopy>, Failure> {
        if !self.context.target.get(&node_key(node)).is_some_and(is_ready) {
            return Err(Failure::new("it is not Ready"));
        }
        let objects: Vec<&Value> = volumes.iter().map(|volume| &volume.object).collect();
        let disk = survey(self.target, node, &objects).await?;
        let mut copies = Vec::new();
        for &volume in volumes {
            let key = volume.key();
            let is_moving = self.context.target.get(&key).and_then(ActiveMove::of_json).is_some();
            let is_present = disk.present.contains(&volume.name);
            let is_unchanged =
                is_present && !volume.is_imported && is_unchanged_import(self.target, node, &volume.object).await?;
            let existing = is_present.then(|| ExistingData {
                has_object: volume.is_imported,
                is_unchanged_import: is_unchanged,
                is_busy: is_moving || disk.in_use.contains(&volume.name),
                is_source_stopped: is_claim_stopped(self.context.source, self.stopped, &volume.claim),
            });
            match CopyAction::choose(existing, self.flags.overwrite_volumes) {
                Err(problem) => self.report.decision(&key, problem),
                Ok(CopyAction::Keep) => {
                    self.report.note(format!("volume {} keeps the data that it has in Shoal", volume.name));
                }
                Ok(action) => {
                    let overwrite = action == CopyAction::Overwrite;
                    if overwrite {
                        let advice = "workloads that you stopped in Shoal stay stopped";
                        self.report
                            .warning(&key, format!("its data in Shoal is replaced and goes to the trash; {advice}"));
                    } else if action == CopyAction::Refresh {
                        self.report.note(format!("volume {} replaces the unused copy of an earlier run", volume.name));
                    }
                    copies.push(PlannedCopy { volume: volume.clone(), overwrite, route: None, is_deferred: false });
                }
            }
        }
        if copies.len() > MAX_OPEN_IMPORTS {
            return Err(Failure::new(format!("the limit is {MAX_OPEN_IMPORTS} at a time, so import with --namespace")));
        }
        let replaced: Vec<&Value> =
            copies.iter().filter(|copy| copy.overwrite).map(|copy| &copy.volume.object).collect();
        if !replaced.is_empty() && !fits_trash(self.target, node, &replaced).await? {
            self.report.decision(
                &node_key(node),
                "the trash cannot hold the replaced data; raise undo.max_volume_bytes and check undo.keep",
            );
        }
        self.check_space(node, &mut copies, disk.spare_bytes).await?;
        Ok(copies)
    }

    /// Measures the volumes as far as that needs no pod, and sets the route of those that the node can read.
    async fn check_space(&mut self, node: &str, copies: &mut [PlannedCopy], spare_bytes: u64) -> Result<(), Failure> {
        let mut measured_bytes = 0_u64;
        let mut declared_bytes = 0_u64;
        let mut summaries = BTreeMap::new();
        for PlannedCopy { volume, route, .. } in copies {
            if let Some(directory) = volume.directory.as_ref().filter(|_| volume.is_same_machine)
                && let Some(found) = probe(self.target, node, directory).await?
            {
                let method = if found.can_reflink { "cloned by reflink" } else { "copied" };
                let size = describe_size(found.used_bytes);
                self.report
                    .note(format!("volume {} ({size}) is {method} from {directory} on the same machine", volume.name));
                *route = Some(CopyRoute::Directory(directory.clone()));
                measured_bytes = measured_bytes.saturating_add(if found.can_reflink { 0 } else { found.used_bytes });
            } else if let Some(used_bytes) = self.reported_usage(volume, &mut summaries).await {
                measured_bytes = measured_bytes.saturating_add(used_bytes);
            } else {
                declared_bytes = declared_bytes.saturating_add(volume.capacity_bytes());
            }
        }
        let spare = describe_size(spare_bytes);
        if measured_bytes > spare_bytes {
            return Err(Failure::new(format!(
                "they need {}, and its free space is {spare}",
                describe_size(measured_bytes)
            )));
        }
        let total_bytes = measured_bytes.saturating_add(declared_bytes);
        if total_bytes > spare_bytes {
            let risk = format!("its volumes may need {}, and its free space is {spare}", describe_size(total_bytes));
            self.report.warning(&node_key(node), format!("{risk}; the actual size is checked when the copy starts"));
        }
        Ok(())
    }

    /// The kubelet's figure for a mounted volume. For a directory, it would describe the whole disk.
    async fn reported_usage(&self, volume: &VolumeImport, summaries: &mut BTreeMap<String, Value>) -> Option<u64> {
        let node = volume.source_node.as_ref().filter(|_| volume.directory.is_none())?;
        if !summaries.contains_key(node) {
            let path = format!("/api/v1/nodes/{}/proxy/stats/summary", escape(node));
            summaries.insert(node.clone(), with_timeout(self.source.get(&path, JSON)).await.unwrap_or_default());
        }
        let mut mounted = list(summaries.get(node)?, "/pods").iter().flat_map(|pod| list(pod, "/volume"));
        let usage = mounted.find(|usage| {
            text(usage, "/pvcRef/namespace") == &*volume.claim.namespace
                && text(usage, "/pvcRef/name") == &*volume.claim.name
        })?;
        at(usage, "/usedBytes").as_u64().filter(|bytes| *bytes <= volume.capacity_bytes())
    }

    /// Routes the remaining volumes through as few pods as possible. Pods with claims are the last resort.
    async fn plan_pods(&mut self, copies: &mut [PlannedCopy], programs: &[Arc<SenderProgram>], uses_host_paths: bool) {
        let mut groups = BTreeMap::<String, Vec<&mut PlannedCopy>>::new();
        for copy in copies.iter_mut().filter(|copy| copy.route.is_none()) {
            copy.is_deferred = !uses_host_paths && copy.volume.has_access_mode("ReadWriteOncePod");
            let group = match &copy.volume.source_node {
                _ if uses_host_paths && copy.volume.directory.is_none() => continue,
                Some(node) if uses_host_paths => node.clone(),
                Some(node) => format!("{node}/{}/{}", copy.volume.claim.namespace, copy.is_deferred),
                None => format!("/{}", copy.volume.name),
            };
            groups.entry(group).or_default().push(copy);
        }
        for group in groups.into_values() {
            let volumes: Vec<&VolumeImport> = group.iter().map(|copy| &copy.volume).collect();
            let pod = self.plan_pod(&volumes, programs, uses_host_paths).await.map(Arc::new);
            for PlannedCopy { volume, route, is_deferred, .. } in group {
                match &pod {
                    Ok(pod) => {
                        *route = Some(CopyRoute::Pod(pod.clone()));
                        self.report.note(format!(
                            "volume {} is copied by a pod in the source's namespace {}",
                            volume.name,
                            pod.namespace()
                        ));
                        if *is_deferred {
                            self.report.warning(
                                &volume.key(),
                                "with ReadWriteOncePod, the workload is stopped during the whole copy",
                            );
                        }
                    }
                    Err(_) if uses_host_paths => {}
                    Err(problem) => self
                        .report
                        .decision(&volume.key(), format!("{problem}. Alternatively, {}", manual_remedy(&volume.name))),
                }
            }
        }
    }

    async fn plan_pod(
        &self,
        volumes: &[&VolumeImport],
        programs: &[Arc<SenderProgram>],
        uses_host_paths: bool,
    ) -> Result<CopyPod, String> {
        if volumes.iter().any(|volume| volume.directory.is_some() && volume.source_node.is_none()) {
            return Err(
                "the node with its data is unknown; give the volume a node affinity for one existing node".to_owned()
            );
        }
        let node_name = volumes.first().and_then(|volume| volume.source_node.as_deref()).unwrap_or_default();
        let node = self.context.source.get(&node_key(node_name));
        if node.is_some_and(|node| !is_ready(node)) {
            return Err(format!("the source's node {node_name} is not Ready; start it"));
        }
        let architecture = node.map(|node| text(node, "/status/nodeInfo/architecture"));
        let architecture = architecture.or(programs.first().map(|program| program.architecture)).unwrap_or_default();
        let image = self.flags.copy_image.as_deref().unwrap_or_else(|| default_image(self.context.source));
        let is_toolbox = matches!(toolbox::NAME.strip_prefix(image), Some("" | ":latest"));
        let program = programs.iter().find(|program| !is_toolbox && program.architecture == architecture);
        if program.is_none() && !is_toolbox {
            return Err(format!(
                "the source's node {node_name} is {architecture}; pass --copy-binary with Shoal for {architecture}"
            ));
        }
        let scope = self.context.options.namespace.as_deref().unwrap_or_default();
        let build = |has_limits: bool| {
            let options = CopyPodOptions { image, scope, architecture, uses_host_paths, has_limits };
            CopyPod::new(manifest(volumes, &options), program.cloned())
        };
        let pod = build(false);
        self.check_permissions(pod.namespace()).await?;
        if pod.check_admission(self.source).await.is_ok() {
            return Ok(pod);
        }
        let pod = build(true);
        pod.check_admission(self.source).await.map_err(|failure| {
            let remedy = "it needs the Pod Security level baseline and quota for one pod";
            format!("the source rejects the copy pod: {}; {remedy}", failure.message())
        })?;
        Ok(pod)
    }

    async fn check_permissions(&self, namespace: &str) -> Result<(), String> {
        let mut missing = Vec::new();
        // A WebSocket request is a GET, and newer servers also require `create` for it.
        for (verb, resource) in [
            ("create", "pods"),
            ("get", "pods"),
            ("list", "pods"),
            ("delete", "pods"),
            ("get", "pods/exec"),
            ("create", "pods/exec"),
        ] {
            let allowed = is_allowed(self.source, verb, resource, namespace).await;
            if !allowed.map_err(|failure| failure.message().to_owned())? {
                missing.push(format!("{verb} {resource}"));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        Err(format!("the copy needs these permissions in the source's namespace {namespace}: {}", missing.join(", ")))
    }
}

fn is_ready(node: &Value) -> bool {
    list(node, "/status/conditions")
        .iter()
        .any(|condition| text(condition, "/type") == "Ready" && text(condition, "/status") == "True")
}

fn node_key(name: &str) -> ObjectKey {
    object_key("nodes", "", name)
}
