//! The pages that describe a node's pods, settings and health: `pods`, `runningpods`, `configz` and `metrics/slis`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::agent::metrics::exposition::{Exposition, labels};
use crate::agent::own_pods::OwnPods;
use crate::agent::parts::NodeSettings;
use crate::agent::spec::{POD_NAME, POD_NAMESPACE};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::Scope;
use shoal_runtime::{ContainerState, Phase};

/// The pods that are bound to this node, as its store has them.
pub fn pods(own: &OwnPods) -> Result<String, Status> {
    let listed = own.objects.list(&Scope::resource(id::PODS, None));
    let (records, _) = listed.map_err(|error| Status::internal(format!("failed to list pods: {error}")))?;
    let records = records
        .iter()
        .filter(|record| own.is_mirror(record) || own.decode(record).is_some_and(|pod| pod.is_readable()));
    let items: Vec<_> = records.map(|record| String::from_utf8_lossy(&record.value)).collect();
    Ok(pod_list(&items.join(",")))
}

/// The pods that have a running container, as the runtime has them.
pub fn running_pods(states: &[ContainerState]) -> String {
    let mut pods: BTreeMap<&str, (Value, Vec<Value>)> = BTreeMap::new();
    for state in states.iter().filter(|state| matches!(state.phase, Phase::Running { .. })) {
        let (name, namespace) = (state.labels.get(POD_NAME), state.labels.get(POD_NAMESPACE));
        let metadata = json!({ "name": name, "namespace": namespace, "uid": state.id.pod_uid });
        let (_, containers) = pods.entry(&state.id.pod_uid).or_insert((metadata, Vec::new()));
        containers.push(json!({ "name": state.id.container, "image": state.image_id }));
    }
    let item = |(metadata, containers)| json!({ "metadata": metadata, "spec": { "containers": containers } });
    let items: Vec<String> = pods.into_values().map(|pod: (Value, Vec<Value>)| item(pod).to_string()).collect();
    pod_list(&items.join(","))
}

/// The node's settings that have a counterpart in a `KubeletConfiguration`.
pub fn configz(node: &NodeSettings) -> String {
    let reserves = &node.reserves;
    let disk = format!("{}%", reserves.least_free_disk);
    let config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "port": node.kubelet_port,
        "authentication": { "anonymous": { "enabled": false }, "webhook": { "enabled": true } },
        "authorization": { "mode": "Webhook" },
        "clusterDomain": node.cluster_domain,
        "clusterDNS": node.cluster_dns.as_slice(),
        "maxPods": node.max_pods,
        "memorySwap": { "swapBehavior": if node.swap_bytes > 0 { "LimitedSwap" } else { "NoSwap" } },
        "podCIDR": node.pod_cidr,
        "podLogsDir": node.log_root.to_string_lossy(),
        "seccompDefault": node.seccomp_default,
        "allowedUnsafeSysctls": node.allowed_sysctls,
        "systemReserved": { "cpu": format!("{}m", reserves.cpu_millis), "memory": reserves.memory_bytes.to_string() },
        "evictionHard": {
            "memory.available": reserves.least_free_memory.to_string(),
            "nodefs.available": disk,
            "nodefs.inodesFree": disk,
        },
    });
    json!({ "kubeletconfig": config }).to_string()
}

/// The checks of the page `healthz`, which passes whenever the node process responds. kube-prometheus scrapes them.
pub fn health_checks() -> String {
    let mut page = Exposition::default();
    page.family("kubernetes_healthcheck", "gauge", "1 if a health check passes");
    page.sample(&labels(&[("name", "ping"), ("type", "healthz")]), 1);
    page.finish()
}

fn pod_list(items: &str) -> String {
    format!(r#"{{"kind":"PodList","apiVersion":"v1","metadata":{{}},"items":[{items}]}}"#)
}
