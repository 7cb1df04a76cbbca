//! Recognizes the objects that belong to the source's distribution. Shoal has its own version of each component.

use serde_json::Value;

use crate::fields::{API_SERVICES, CRDS, RBAC_GROUP, annotation, label, owners};
use crate::objects::{ImportContext, object_key};
use shoal_kube::json::text;
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::{is_builtin_service, is_settings, may_touch};

const CONTROL_PLANE: &str = "part of the old distribution: its control plane";
const DNS: &str = "part of the old distribution: CoreDNS";
const HELM: &str = "part of the old distribution: the Helm controller";
const LOAD_BALANCER: &str = "part of the old distribution: ServiceLB";
const METRICS: &str = "part of the old distribution: metrics-server";
const NETWORK: &str = "part of the old distribution: its pod and Service network";
const STORAGE: &str = "part of the old distribution: the local-path provisioner";
const TRAEFIK: &str = "part of the old distribution: Traefik";
const KUBE_VIP: &str = "kube-vip is replaced by the settings api.address and network.load_balancer_pools";
pub const METALLB: &str = "MetalLB is replaced by the setting network.load_balancer_pools";

const SYSTEM_NAMESPACE: &str = "kube-system";
const OWNER_KIND: &str = "objectset.rio.cattle.io/owner-gvk";

/// The names of each component's objects in `kube-system`, and of its cluster roles. A final `*` matches any suffix.
/// The prefix `system:` alone is not enough, because add-ons such as the vertical pod autoscaler use it too.
const NAMES: &[(&str, &[&str])] = &[
    (DNS, &["coredns", "system:coredns", "kube-dns", "kube-dns-*", "node-local-dns", "rke2-coredns*"]),
    (METRICS, &["metrics-server*", "system:metrics-server*", "system:aggregated-metrics-reader", "rke2-metrics-*"]),
    (STORAGE, &["local-path-provisioner*", "local-path-config"]),
    (KUBE_VIP, &["kube-vip*", "kubevip", "system:kube-vip*"]),
    (METALLB, &["metallb-*"]),
    (LOAD_BALANCER, &["svclb"]),
    (NETWORK, &["kube-proxy", "flannel", "kube-flannel*", "kindnet", "kube-router", "weave-net", "aws-node"]),
    (NETWORK, &["calico-*", "canal", "canal-*", "rke2-canal*", "tigera-*", "cilium", "cilium-*", "hubble-*"]),
    (CONTROL_PLANE, &["kubeadm:*", "kubeadm-config", "kubeadm-certs", "kubelet-config*", "bootstrap-token-*"]),
    (CONTROL_PLANE, &["extension-apiserver-authentication", "kube-apiserver-*", "konnectivity-agent"]),
    (CONTROL_PLANE, &["k3s-serving", "k3s-etcd-snapshot*", "k3s-cloud-controller-manager*", "system:k3s-controller"]),
];

/// Returns the reason to leave out an object, if it belongs to the distribution.
pub fn component(context: &ImportContext<'_>, key: &ObjectKey, object: &Value) -> Option<&'static str> {
    match &*key.resource {
        // These have translations, or stay if a workload uses them.
        "storageclasses.storage.k8s.io" | "persistentvolumes" | "runtimeclasses.node.k8s.io" => None,
        "namespaces" => by_namespace(&key.name),
        CRDS if text(object, "/spec/group") == "helm.cattle.io" => Some(HELM),
        CRDS => by_group(text(object, "/spec/group")),
        _ => by_group(key.group_plural().0)
            .or_else(|| by_namespace(&key.namespace))
            .or_else(|| by_namespace(text(object, "/webhooks/0/clientConfig/service/namespace")))
            .or_else(|| by_owner(object))
            .or_else(|| by_release(context, key, object))
            .or_else(|| by_name(key))
            .or_else(|| is_built_in(context, key, object).then_some(CONTROL_PLANE))
            .filter(|reason| *reason != TRAEFIK || !context.options.keep_traefik),
    }
}

/// The name of the file in k3s' manifests directory that an object comes from, without its extension.
pub fn addon(object: &Value) -> Option<&str> {
    (annotation(object, OWNER_KIND) == "k3s.cattle.io/v1, Kind=Addon")
        .then(|| annotation(object, "objectset.rio.cattle.io/owner-name"))
}

/// Whether an object comes from the Traefik release that k3s installs.
pub fn is_bundled_traefik(context: &ImportContext<'_>, key: &ObjectKey, object: &Value) -> bool {
    by_release(context, key, object) == Some(TRAEFIK)
}

/// Whether `key` is a policy that only the source's network plugin enforces.
pub fn is_plugin_policy(key: &ObjectKey) -> bool {
    let (group, plural) = key.group_plural();
    plural.ends_with("networkpolicies") && by_group(group).is_some() && by_namespace(&key.namespace).is_none()
}

fn by_group(group: &str) -> Option<&'static str> {
    match group {
        "k3s.cattle.io" | "upgrade.cattle.io" => Some(CONTROL_PLANE),
        "metallb.io" => Some(METALLB),
        "cilium.io" | "crd.projectcalico.org" | "projectcalico.org" | "operator.tigera.io" => Some(NETWORK),
        _ => None,
    }
}

fn by_namespace(namespace: &str) -> Option<&'static str> {
    match namespace {
        "kube-flannel" | "calico-system" | "calico-apiserver" | "tigera-operator" | "cilium-secrets" => Some(NETWORK),
        "metallb-system" => Some(METALLB),
        "local-path-storage" => Some(STORAGE),
        "kube-node-lease" | "system-upgrade" => Some(CONTROL_PLANE),
        _ => None,
    }
}

fn by_owner(object: &Value) -> Option<&'static str> {
    let is_chart = |owner: &Value| text(owner, "/apiVersion") == "helm.cattle.io/v1";
    if annotation(object, OWNER_KIND) == "helm.cattle.io/v1, Kind=HelmChart" || owners(object).iter().any(is_chart) {
        return Some(HELM);
    }
    if !label(object, "svccontroller.k3s.cattle.io/svcname").is_empty() {
        return Some(LOAD_BALANCER);
    }
    // The files in `manifests/` of the k3s repository. Any other file is the user's.
    match addon(object)? {
        "ccm" | "rolebindings" => Some(CONTROL_PLANE),
        "coredns" => Some(DNS),
        "local-storage" => Some(STORAGE),
        "traefik" | "gateway-api-crd" => Some(TRAEFIK),
        "aggregated-metrics-reader" | "auth-delegator" | "auth-reader" | "resource-reader" => Some(METRICS),
        "metrics-apiservice" | "metrics-server-deployment" | "metrics-server-service" => Some(METRICS),
        _ => None,
    }
}

fn by_release(context: &ImportContext<'_>, key: &ObjectKey, object: &Value) -> Option<&'static str> {
    let (namespace, release) = match &*key.resource {
        "secrets" if label(object, "owner") == "helm" => (&*key.namespace, label(object, "name")),
        "helmcharts.helm.cattle.io" => (&*key.namespace, &*key.name),
        _ => (annotation(object, "meta.helm.sh/release-namespace"), annotation(object, "meta.helm.sh/release-name")),
    };
    match (namespace, release) {
        (SYSTEM_NAMESPACE, "traefik" | "traefik-crd" | "gateway-api-crd") => {
            let chart = context.source.get(&object_key("helmcharts.helm.cattle.io", namespace, release))?;
            let is_bundled = by_owner(chart) == Some(TRAEFIK) || text(chart, "/spec/chart").contains("/static/charts/");
            is_bundled.then_some(TRAEFIK)
        }
        (SYSTEM_NAMESPACE, "coredns" | "rke2-coredns") => Some(DNS),
        (_, "metrics-server" | "rke2-metrics-server") => Some(METRICS),
        (_, "metallb") => Some(METALLB),
        (_, "kube-vip" | "kube-vip-cloud-provider") => Some(KUBE_VIP),
        (_, "cilium" | "rke2-cilium" | "rke2-canal") => Some(NETWORK),
        _ => by_namespace(namespace),
    }
}

fn by_name(key: &ObjectKey) -> Option<&'static str> {
    let group = key.group_plural().0;
    let is_candidate = match &*key.namespace {
        SYSTEM_NAMESPACE => matches!(group, "" | "apps" | "policy" | "autoscaling" | RBAC_GROUP),
        "" | "kube-public" => group == RBAC_GROUP,
        _ => false,
    };
    if !is_candidate {
        return None;
    }
    let is_match = |name: &&str| name.strip_suffix('*').map_or(**name == *key.name, |stem| key.name.starts_with(stem));
    NAMES.iter().find(|(_, names)| names.iter().any(is_match)).map(|(reason, _)| *reason)
}

/// Whether Kubernetes, k3s or Shoal creates the object for its own use.
fn is_built_in(context: &ImportContext<'_>, key: &ObjectKey, object: &Value) -> bool {
    let is_system = &*key.namespace == SYSTEM_NAMESPACE;
    let is_default = match &*key.resource {
        // Shoal keeps the user's DNS settings in a ConfigMap of the same name.
        "configmaps" if is_system => &*key.name == "cluster-dns" && !text(object, "/data/clusterDNS").is_empty(),
        "configmaps" => &*key.namespace == "kube-public" && &*key.name == "cluster-info",
        "secrets" => is_system && key.name.contains(".node-password."),
        "serviceaccounts" if is_system => {
            let role = format!("system:controller:{}", key.name);
            context.source.contains_key(&object_key("clusterroles.rbac.authorization.k8s.io", "", &role))
                || matches!(&*key.name, "bootstrap-signer" | "token-cleaner")
        }
        "priorityclasses.scheduling.k8s.io" => key.name.starts_with("system-"),
        "ingressclasses.networking.k8s.io" => text(object, "/spec/controller").starts_with("shoal.dev/"),
        "clustertrustbundles.certificates.k8s.io" => text(object, "/spec/signerName").starts_with("kubernetes.io/"),
        API_SERVICES => {
            let group = text(object, "/spec/group");
            text(object, "/spec/service/name").is_empty() || group == "metrics.k8s.io" || by_group(group).is_some()
        }
        _ => false,
    };
    is_default
        || label(object, "kubernetes.io/bootstrapping") == "rbac-defaults"
        || annotation(object, "apf.kubernetes.io/autoupdate-spec") == "true"
        || is_builtin_service(key)
        || is_settings(key)
        || !may_touch(key)
}
