// The requests behind a workload's buttons. Each is the request that kubectl sends, plus the UID of the workload, so
// that it cannot change a later workload of the same name.
import type { ControllerRevision } from "kubernetes-types/apps/v1";
import type { CronJob, Job } from "kubernetes-types/batch/v1";
import type { KubeObject } from "../api/objects";
import { RESTARTED_AT, REVISION, type Revision } from "./revisions";
import { ASLEEP, isAsleep, isKind, isSuspended, nameOf, templateOf } from "./workload";

export interface Patch {
  type: "merge-patch" | "strategic-merge-patch" | "json-patch";
  body: unknown;
  subresource?: "scale";
}

/** The largest value of an int32 field. */
const MAX_REPLICAS = 2 ** 31 - 1;
/** The annotations that a rollback takes from the Deployment instead of the ReplicaSet. */
const RETAINED_ANNOTATIONS = new Set([
  "kubectl.kubernetes.io/last-applied-configuration",
  REVISION,
  "deployment.kubernetes.io/revision-history",
  "deployment.kubernetes.io/desired-replicas",
  "deployment.kubernetes.io/max-replicas",
  "deprecated.deployment.rollback.to",
  // The only addition to kubectl's list. Without this annotation, no connection would wake a sleeping Deployment.
  ASLEEP,
]);

/** `kubectl rollout restart`. Throws if kubectl would refuse. */
export function restartPatch(workload: KubeObject, now: Date): Patch {
  if (isSuspended(workload)) throw new Error("A paused Deployment cannot be restarted. Resume it first.");
  const time = now.toISOString().replace(/\.\d+Z$/, "Z");
  if (templateOf(workload)?.metadata?.annotations?.[RESTARTED_AT] === time) {
    throw new Error("The workload was restarted within the last second. Try again.");
  }
  const spec = { template: { metadata: { annotations: { [RESTARTED_AT]: time } } } };
  return { type: "strategic-merge-patch", body: { metadata: { uid: workload.metadata?.uid }, spec } };
}

/** `kubectl rollout undo --to-revision` (pkg/polymorphichelpers/rollback.go). Throws if kubectl would refuse or skip. */
export function rollbackPatch(workload: KubeObject, revision: Revision): Patch {
  const uid = workload.metadata?.uid;
  if (isSuspended(workload)) throw new Error("A paused Deployment cannot be rolled back. Resume it first.");
  if (revision.isCurrent) throw new Error(`The pod template already matches revision ${revision.number}.`);
  if (!isKind(workload, "Deployment")) {
    const { data } = revision.source as ControllerRevision;
    return { type: "strategic-merge-patch", body: { ...data, metadata: { uid } } };
  }
  const body = [
    { op: "test", path: "/metadata/uid", value: uid },
    { op: "replace", path: "/spec/template", value: revision.template },
    // Unlike kubectl's "replace", "add" also works on a Deployment without annotations.
    { op: "add", path: "/metadata/annotations", value: annotationsAfterRollback(workload, revision) },
  ];
  return { type: "json-patch", body };
}

/** A rollback of a Deployment also restores the annotations that it had at that revision. */
export function annotationsAfterRollback(workload: KubeObject, { source }: Revision): Record<string, string> {
  const own = workload.metadata?.annotations ?? {};
  if (!isKind(workload, "Deployment")) return own;
  return Object.fromEntries([
    ...Object.entries(own).filter(([key]) => RETAINED_ANNOTATIONS.has(key)),
    ...Object.entries(source.metadata?.annotations ?? {}).filter(([key]) => !RETAINED_ANNOTATIONS.has(key)),
  ]);
}

/** `kubectl scale`. */
export function scalePatch(workload: KubeObject, replicas: number): Patch {
  const body = { metadata: { uid: workload.metadata?.uid }, spec: { replicas } };
  return { type: "merge-patch", subresource: "scale", body };
}

/** `kubectl rollout pause` and `resume` for a Deployment; `spec.suspend` for a Job or CronJob. */
export function suspendPatch(workload: KubeObject, isWanted: boolean): Patch {
  const spec = isKind(workload, "Deployment") ? { paused: isWanted || null } : { suspend: isWanted };
  return { type: "strategic-merge-patch", body: { metadata: { uid: workload.metadata?.uid }, spec } };
}

/** `undefined` unless the text is a valid number of replicas. */
export function parseReplicas(text: string): number | undefined {
  return /^\d+$/.test(text.trim()) && Number(text) <= MAX_REPLICAS ? Number(text) : undefined;
}

/** The replicas with which a sleeping workload wakes. */
export function wakeReplicas(workload: KubeObject): number | undefined {
  return isAsleep(workload) ? parseReplicas(workload.metadata?.annotations?.[ASLEEP] ?? "") || 1 : undefined;
}

/** `kubectl create job --from=cronjob/NAME`, with a generated name. */
export function jobFromCronJob(cronJob: CronJob): Job {
  const { metadata, spec } = cronJob.spec?.jobTemplate ?? {};
  const name = nameOf(cronJob);
  const uid = cronJob.metadata?.uid ?? "";
  return {
    apiVersion: "batch/v1",
    kind: "Job",
    metadata: {
      // With the five generated characters, the name fits the 63 characters of the label `job-name`.
      generateName: `${name.slice(0, 50).replace(/[.-]+$/, "")}-manual-`,
      labels: metadata?.labels,
      annotations: { "cronjob.kubernetes.io/instantiate": "manual", ...metadata?.annotations },
      ownerReferences: [{ apiVersion: "batch/v1", kind: "CronJob", name, uid, controller: true }],
    },
    spec,
  };
}
