// The progress of a rollout. The checks and their order are those of `kubectl rollout status`
// (pkg/polymorphichelpers/rollout_status.go in kubectl).
import type { DaemonSet, Deployment, StatefulSet } from "kubernetes-types/apps/v1";
import type { KubeObject } from "../api/objects";
import { formatCount } from "../ui/format";
import { conditionsOf, isKind } from "./workload";

export interface Replicas {
  desired: number;
  /** Pods of all revisions. */
  total: number;
  updated: number;
  ready: number;
  available: number;
}

export interface Rollout {
  /** "manual" is the strategy OnDelete, for which kubectl reports no status. */
  state: "complete" | "waiting" | "failed" | "manual";
  message: string;
}

const UNOBSERVED = waiting("Waiting for the controller to observe the change.");
const COMPLETE: Rollout = { state: "complete", message: "Successfully rolled out." };
const MANUAL: Rollout = { state: "manual", message: "The strategy is OnDelete: a pod is updated when you delete it." };

export function replicasOf(object: KubeObject): Replicas | undefined {
  if (isKind(object, "DaemonSet")) {
    const { status } = object;
    return {
      desired: status?.desiredNumberScheduled ?? 0,
      total: status?.currentNumberScheduled ?? 0,
      updated: status?.updatedNumberScheduled ?? 0,
      ready: status?.numberReady ?? 0,
      available: status?.numberAvailable ?? 0,
    };
  }
  if (!isKind(object, "Deployment", "StatefulSet", "ReplicaSet")) return undefined;
  const total = object.status?.replicas ?? 0;
  return {
    desired: object.spec?.replicas ?? 1,
    total,
    updated: object.kind === "ReplicaSet" ? total : ((object as Deployment).status?.updatedReplicas ?? 0),
    ready: object.status?.readyReplicas ?? 0,
    available: object.status?.availableReplicas ?? 0,
  };
}

export function isObserved({ metadata, status }: KubeObject & { status?: { observedGeneration?: number } }): boolean {
  return (metadata?.generation ?? 0) <= (status?.observedGeneration ?? 0);
}

/** `undefined` for a kind without rollouts. */
export function rolloutOf(object: KubeObject): Rollout | undefined {
  const replicas = replicasOf(object);
  if (!replicas) return undefined;
  if (isKind(object, "Deployment")) return deploymentRollout(object, replicas);
  if (isKind(object, "StatefulSet")) return statefulSetRollout(object, replicas);
  return isKind(object, "DaemonSet") ? daemonSetRollout(object, replicas) : undefined;
}

function deploymentRollout(deployment: Deployment, { desired, total, updated, available }: Replicas): Rollout {
  if (!isObserved(deployment)) return UNOBSERVED;
  if (conditionsOf(deployment).find(({ type }) => type === "Progressing")?.reason === "ProgressDeadlineExceeded") {
    return { state: "failed", message: "The rollout exceeded its progress deadline." };
  }
  if (updated < desired) return waiting(`${updated} of ${formatCount(desired, "replica")} updated.`);
  if (total > updated) return waiting(`${formatCount(total - updated, "old replica")} pending termination.`);
  if (available < updated) return waiting(`${available} of ${formatCount(updated, "updated replica")} available.`);
  return COMPLETE;
}

function daemonSetRollout(set: DaemonSet, { desired, updated, available }: Replicas): Rollout {
  if (set.spec?.updateStrategy?.type !== "RollingUpdate") return MANUAL;
  if (!isObserved(set)) return UNOBSERVED;
  if (updated < desired) return waiting(`${updated} of ${formatCount(desired, "pod")} updated.`);
  if (available < desired) return waiting(`${available} of ${formatCount(desired, "updated pod")} available.`);
  return COMPLETE;
}

function statefulSetRollout(set: StatefulSet, { desired, updated, ready }: Replicas): Rollout {
  const { type, rollingUpdate } = set.spec?.updateStrategy ?? {};
  if (type !== "RollingUpdate") return MANUAL;
  if (!set.status?.observedGeneration || !isObserved(set)) return UNOBSERVED;
  if (ready < desired) return waiting(`Waiting for ${formatCount(desired - ready, "pod")} to be ready.`);
  if (rollingUpdate) {
    const { partition } = rollingUpdate;
    if (partition !== undefined && updated < desired - partition) {
      return waiting(`${updated} of ${formatCount(desired - partition, "pod")} updated.`);
    }
    if (!partition) return COMPLETE;
    return {
      state: "complete",
      message: `Rolled out to the partition ${partition}: ${formatCount(updated, "pod")} updated.`,
    };
  }
  const isCurrent = set.status.updateRevision === set.status.currentRevision;
  return isCurrent ? COMPLETE : waiting(`${updated} of ${formatCount(desired, "pod")} updated.`);
}

function waiting(message: string): Rollout {
  return { state: "waiting", message };
}
