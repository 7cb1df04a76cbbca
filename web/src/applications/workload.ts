// What the kinds of workload have in common: a pod template, a selector and an owner.
import type { DaemonSet, Deployment, ReplicaSet, StatefulSet } from "kubernetes-types/apps/v1";
import type { CronJob, Job } from "kubernetes-types/batch/v1";
import type { PodTemplateSpec } from "kubernetes-types/core/v1";
import type { LabelSelector, OwnerReference } from "kubernetes-types/meta/v1";
import type { KubeObject } from "../api/objects";

export const SLEEP_AFTER = "shoal.dev/sleep-after";
/** Its value is the number of replicas with which the workload wakes. */
export const ASLEEP = "shoal.dev/asleep";

interface Kinds {
  Deployment: Deployment;
  StatefulSet: StatefulSet;
  DaemonSet: DaemonSet;
  ReplicaSet: ReplicaSet;
  Job: Job;
  CronJob: CronJob;
}

export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
}

/** A custom resource can have the kind of a built-in workload, so the group counts too. */
export function isKind<K extends keyof Kinds>(object: KubeObject, ...kinds: K[]): object is Kinds[K] {
  const isBuiltIn = object.apiVersion === "apps/v1" || object.apiVersion === "batch/v1";
  return isBuiltIn && kinds.some((kind) => kind === object.kind);
}

export function nameOf({ metadata }: KubeObject): string {
  return metadata?.name ?? "";
}

export function controllerOf({ metadata }: KubeObject): OwnerReference | undefined {
  return metadata?.ownerReferences?.find(({ controller }) => controller);
}

export function isControlledBy(object: KubeObject, owner: KubeObject): boolean {
  const controller = controllerOf(object);
  return controller !== undefined && controller.uid === owner.metadata?.uid;
}

export function templateOf(object: KubeObject): PodTemplateSpec | undefined {
  if (isKind(object, "CronJob")) return object.spec?.jobTemplate.spec?.template;
  return isKind(object, "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job")
    ? object.spec?.template
    : undefined;
}

export function selectorOf(object: KubeObject): LabelSelector | undefined {
  return isKind(object, "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job")
    ? object.spec?.selector
    : undefined;
}

export function imagesOf(template: PodTemplateSpec | undefined): string[] {
  return [...new Set((template?.spec?.containers ?? []).map(({ image }) => image ?? ""))];
}

/** The conditions of any kind. The status of a custom resource can have any shape. */
export function conditionsOf(object: KubeObject): Condition[] {
  const conditions = (object as { status?: { conditions?: unknown } | null }).status?.conditions;
  if (!Array.isArray(conditions)) return [];
  const text = (value: unknown): string | undefined => (typeof value === "string" ? value : undefined);
  return (conditions as (Record<string, unknown> | null)[]).map((condition) => ({
    type: text(condition?.type) ?? "",
    status: text(condition?.status) ?? "",
    reason: text(condition?.reason),
    message: text(condition?.message),
  }));
}

export function findCondition(object: KubeObject, type: string, status = "True"): Condition | undefined {
  return conditionsOf(object).find((condition) => condition.type === type && condition.status === status);
}

export function isAsleep(object: KubeObject): boolean {
  const isAnnotated = object.metadata?.annotations?.[ASLEEP] !== undefined;
  return isAnnotated && isKind(object, "Deployment", "StatefulSet") && object.spec?.replicas === 0;
}

export function isSuspended(object: KubeObject): boolean {
  if (isKind(object, "Deployment")) return object.spec?.paused === true;
  return isKind(object, "Job", "CronJob") && object.spec?.suspend === true;
}
