//! The page `stats/summary`, in the format of `k8s.io/kubelet/pkg/apis/stats/v1alpha1`. Unknown values are omitted.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{ContainerReading, Reading, UsageServices, pod_object};
use crate::agent::metrics::pod_disks::{DiskUsageByPod, PodDisk};
use crate::agent::mounter::metrics::{ClaimUsage, claim_usages};
use shoal_kube::json::{set, text};
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_plan::usage::{CpuRate, PodSample, UsageReport};
use shoal_runtime::logs::pod_directory;
use shoal_runtime::stats::{GroupStats, InterfaceStats, PodStats};

/// The inputs of one page.
struct Summary<'a> {
    parts: &'a UsageServices,
    reading: Reading,
    time: String,
    /// The source of CPU rates.
    report: Arc<UsageReport>,
    /// The `FsStats` of the node's file system, which also holds images, logs and writable layers.
    node_fs: Option<Value>,
    disks: Arc<DiskUsageByPod>,
    claims: Vec<ClaimUsage>,
}

pub async fn page(parts: &UsageServices) -> Result<String, Status> {
    let reading = Reading::take(parts).await?;
    let time = reading.at.rfc3339();
    let measure = Box::pin(measure_disks(parts.clone(), reading.stats.pods.clone()));
    let (disks, claims) = tokio::join!(parts.metrics.pod_disks.get(measure), claim_usages(&parts.storage));
    let node_fs = parts.storage.volumes.disk().await.ok().map(|disk| {
        json!({
            "time": time, "capacityBytes": disk.bytes, "availableBytes": disk.free_bytes,
            "usedBytes": disk.bytes.saturating_sub(disk.free_bytes), "inodes": disk.files,
            "inodesFree": disk.free_files, "inodesUsed": disk.files.saturating_sub(disk.free_files),
        })
    });
    let report = parts.sampler.report().await.unwrap_or_default();
    let summary = Summary { parts, reading, time, report, node_fs, disks, claims };
    let pods: Vec<Value> = summary.reading.stats.pods.iter().map(|pod| summary.pod(pod)).collect();
    let mut page = json!({ "node": summary.node().await, "pods": pods });
    remove_nulls(&mut page);
    Ok(page.to_string())
}

impl Summary<'_> {
    async fn node(&self) -> Value {
        let (parts, stats) = (self.parts, &self.reading.stats);
        let uptime_us = i64::try_from(parts.runtime.uptime().as_micros()).unwrap_or(0);
        let booted_at = Timestamp(self.reading.at.0.saturating_sub(uptime_us)).rfc3339();
        let (free_processes, max_processes) = parts.runtime.room().await.free_processes;
        let images = parts.runtime.images().await.ok();
        let image_bytes = images.map(|images| images.iter().map(|image| image.size_bytes).sum());
        let all_pods = json!({
            "name": "pods", "startTime": booted_at, "cpu": self.cpu(&stats.all_pods, None),
            "memory": self.memory(&stats.all_pods, stats.all_pods.limits.memory_bytes),
        });
        json!({
            "nodeName": parts.node.name,
            "startTime": booted_at,
            "systemContainers": [all_pods],
            "cpu": self.cpu(&stats.machine, self.report.machine.and_then(|machine| machine.cpu)),
            "memory": self.memory(&stats.machine, parts.node.machine.memory_bytes),
            "network": self.network(&stats.interfaces),
            "fs": self.node_fs,
            "runtime": { "imageFs": self.share_of_node_fs(image_bytes) },
            "rlimit": {
                "time": self.time, "maxpid": max_processes, "curproc": max_processes.saturating_sub(free_processes),
            },
        })
    }

    fn pod(&self, pod: &PodStats) -> Value {
        let disk = self.disks.get(&pod.uid);
        let containers: Vec<_> = self.reading.containers(pod).map(|one| self.container(&one, disk)).collect();
        let object = pod_object(self.parts, pod).and_then(|object| object.value().ok());
        let start_time = object.as_ref().map(|pod| text(pod, "/status/startTime")).filter(|time| !time.is_empty());
        let claims = self.claims.iter().filter(|claim| claim.pod_uid == pod.uid);
        let mut volumes: Vec<Value> = claims.map(|claim| self.claim(claim)).collect();
        // Names that start with a dot are the node's own files for the pod.
        for (name, bytes) in disk.iter().flat_map(|disk| &disk.volumes).filter(|(name, _)| !name.starts_with('.')) {
            if let Some(mut volume) = self.share_of_node_fs(Some(*bytes)) {
                set(&mut volume, "name", name.as_str());
                volumes.push(volume);
            }
        }
        let total = disk.map(|disk| disk.roots.values().chain(disk.logs.values()).chain(disk.volumes.values()).sum());
        json!({
            "podRef": { "name": pod.name, "namespace": pod.namespace, "uid": pod.uid },
            "startTime": start_time,
            "containers": containers,
            "cpu": self.cpu(&pod.whole, self.report.pod(&pod.uid).and_then(PodSample::cpu)),
            "memory": self.memory(&pod.whole, pod.whole.limits.memory_bytes),
            "network": self.network(&pod.interfaces),
            "volume": volumes,
            "ephemeral-storage": self.share_of_node_fs(total),
            "process_stats": { "process_count": pod.whole.threads },
        })
    }

    fn container(&self, container: &ContainerReading<'_>, disk: Option<&PodDisk>) -> Value {
        let (name, group) = (container.name, container.group);
        let rate = self.report.pod(&container.pod.uid).and_then(|pod| pod.container(name)?.cpu);
        json!({
            "name": name,
            "startTime": container.started_at.rfc3339(),
            "cpu": self.cpu(group, rate),
            "memory": self.memory(group, group.limits.memory_bytes),
            "rootfs": self.share_of_node_fs(disk.and_then(|disk| disk.roots.get(name).copied())),
            "logs": self.share_of_node_fs(disk.and_then(|disk| disk.logs.get(name).copied())),
        })
    }

    fn claim(&self, claim: &ClaimUsage) -> Value {
        let usage = claim.usage;
        json!({
            "name": claim.volume, "pvcRef": { "name": claim.claim, "namespace": claim.namespace }, "time": self.time,
            "capacityBytes": usage.capacity_bytes, "availableBytes": usage.available_bytes,
            "usedBytes": usage.used_bytes, "inodes": usage.inodes, "inodesFree": usage.inodes_free,
            "inodesUsed": usage.inodes_used,
        })
    }

    fn cpu(&self, group: &GroupStats, rate: Option<CpuRate>) -> Option<Value> {
        group.cpu_read_at?;
        let nanocores = rate.map(|rate| rate.nanocores);
        Some(json!({ "time": self.time, "usageCoreNanoSeconds": group.cpu_nanos, "usageNanoCores": nanocores }))
    }

    /// `limit_bytes` is 0 if there is no limit.
    fn memory(&self, group: &GroupStats, limit_bytes: u64) -> Option<Value> {
        let memory = group.memory?;
        let available = (limit_bytes > 0).then(|| limit_bytes.saturating_sub(memory.working_set_bytes));
        Some(json!({
            "time": self.time, "availableBytes": available, "usageBytes": memory.usage_bytes,
            "workingSetBytes": memory.working_set_bytes, "rssBytes": memory.rss_bytes,
            "pageFaults": memory.page_faults, "majorPageFaults": memory.major_page_faults,
        }))
    }

    /// The counters of the default interface, with the list of all.
    fn network(&self, interfaces: &[InterfaceStats]) -> Option<Value> {
        let one = |interface: &InterfaceStats| {
            let (received, sent) = (interface.received, interface.sent);
            json!({
                "name": interface.name, "rxBytes": received.bytes, "rxErrors": received.errors,
                "txBytes": sent.bytes, "txErrors": sent.errors,
            })
        };
        let default = interfaces.iter().find(|interface| interface.name == "eth0").or_else(|| interfaces.first())?;
        let mut network = one(default);
        set(&mut network, "time", self.time.as_str());
        set(&mut network, "interfaces", interfaces.iter().map(one).collect::<Vec<_>>());
        Some(network)
    }

    fn share_of_node_fs(&self, used_bytes: Option<u64>) -> Option<Value> {
        let mut stats = self.node_fs.clone()?;
        set(&mut stats, "usedBytes", used_bytes?);
        set(&mut stats, "inodesUsed", Value::Null);
        Some(stats)
    }
}

/// A pod that cannot be measured is left out.
async fn measure_disks(parts: UsageServices, pods: Vec<PodStats>) -> DiskUsageByPod {
    let mut measurement = DiskUsageByPod::new();
    for pod in pods {
        let roots = parts.runtime.disk_usage(&pod.uid).await;
        let volumes = parts.storage.volumes.disk_usage(&pod.uid).await;
        let logs = parts.logs.disk_usage(&pod_directory(&parts.node.log_root, &pod.namespace, &pod.name, &pod.uid));
        if let (Ok(roots), Ok(volumes), Ok(logs)) = (roots, volumes, logs) {
            measurement.insert(pod.uid, PodDisk { roots, logs, volumes });
        }
    }
    measurement
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}
