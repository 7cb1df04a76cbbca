// The built-in resources that pages refer to by name. All others come from discovery.
import type { Resource } from "./objects";

function namespaced(group: string, plural: string, kind: string, version = "v1"): Resource {
  return { group, version, plural, kind, namespaced: true };
}

function clusterScoped(group: string, plural: string, kind: string): Resource {
  return { ...namespaced(group, plural, kind), namespaced: false };
}

export const PODS = namespaced("", "pods", "Pod");
export const SERVICES = namespaced("", "services", "Service");
export const EVENTS = namespaced("", "events", "Event");
export const CONFIG_MAPS = namespaced("", "configmaps", "ConfigMap");
export const SECRETS = namespaced("", "secrets", "Secret");
export const CLAIMS = namespaced("", "persistentvolumeclaims", "PersistentVolumeClaim");
export const VOLUMES = clusterScoped("", "persistentvolumes", "PersistentVolume");
export const NODES = clusterScoped("", "nodes", "Node");
export const NAMESPACES = clusterScoped("", "namespaces", "Namespace");
export const DEPLOYMENTS = namespaced("apps", "deployments", "Deployment");
export const REPLICA_SETS = namespaced("apps", "replicasets", "ReplicaSet");
export const STATEFUL_SETS = namespaced("apps", "statefulsets", "StatefulSet");
export const DAEMON_SETS = namespaced("apps", "daemonsets", "DaemonSet");
export const CONTROLLER_REVISIONS = namespaced("apps", "controllerrevisions", "ControllerRevision");
export const JOBS = namespaced("batch", "jobs", "Job");
export const CRON_JOBS = namespaced("batch", "cronjobs", "CronJob");
export const INGRESSES = namespaced("networking.k8s.io", "ingresses", "Ingress");
export const DEFINITIONS = clusterScoped(
  "apiextensions.k8s.io",
  "customresourcedefinitions",
  "CustomResourceDefinition",
);
export const POD_METRICS = namespaced("metrics.k8s.io", "pods", "PodMetrics");
export const NODE_METRICS = clusterScoped("metrics.k8s.io", "nodes", "NodeMetrics");
export const POD_HISTORIES = namespaced("history.shoal.dev", "podhistories", "PodHistory");
export const WORKLOAD_HISTORIES = namespaced("history.shoal.dev", "workloadhistories", "WorkloadHistory");
export const NODE_HISTORIES = clusterScoped("history.shoal.dev", "nodehistories", "NodeHistory");
export const AUTOSCALERS = namespaced("autoscaling", "horizontalpodautoscalers", "HorizontalPodAutoscaler", "v2");
