// Assigns pods to the workloads that users manage, and evaluates each workload with its pods.
import type { Pod } from "kubernetes-types/core/v1";
import { CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, STATEFUL_SETS } from "../api/builtin";
import type { KubeObject, Resource } from "../api/objects";
import { workloadHealth } from "../applications/health";
import { controllerOf, nameOf } from "../applications/workload";
import type { Health } from "../ui/health";

export interface Workload {
  resource: Resource;
  object: KubeObject;
  pods: Pod[];
  health: Health;
}

const RESOURCES = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS];

/** Of a CronJob's Jobs, only the latest counts. `unowned` has the pods that belong to none of the `objects`. */
export function groupPods(
  objects: readonly KubeObject[],
  pods: readonly Pod[],
  now: number,
): { workloads: Workload[]; unowned: Pod[] } {
  const owned = new Map(objects.map((object) => [keyOf(object.kind, object, nameOf(object)), [] as Pod[]]));
  const unowned: Pod[] = [];
  for (const pod of pods) (owned.get(ownerKey(pod)) ?? unowned).push(pod);
  const latest = new Map<string, KubeObject>();
  for (const object of objects.toSorted((a, b) => createdAt(a) - createdAt(b))) {
    const controller = controllerOf(object);
    const isScheduled = controller?.kind === "CronJob";
    latest.set(
      isScheduled ? keyOf("Run", object, controller.name) : keyOf(object.kind, object, nameOf(object)),
      object,
    );
  }
  const workloads = [...latest.values()].flatMap((object) => {
    const resource = RESOURCES.find(({ kind }) => kind === object.kind);
    const own = owned.get(keyOf(object.kind, object, nameOf(object))) ?? [];
    return resource ? [{ resource, object, pods: own, health: workloadHealth(object, own, now).health }] : [];
  });
  return { workloads, unowned };
}

/** The name of a Deployment's ReplicaSet ends in the template's hash, so the ReplicaSets need not be loaded. */
function ownerKey(pod: Pod): string {
  const { kind, name = "" } = controllerOf(pod) ?? {};
  const suffix = `-${pod.metadata?.labels?.["pod-template-hash"] ?? ""}`;
  const isOfDeployment = kind === "ReplicaSet" && name.endsWith(suffix);
  return isOfDeployment ? keyOf("Deployment", pod, name.slice(0, -suffix.length)) : keyOf(kind, pod, name);
}

function keyOf(kind: string | undefined, { metadata }: KubeObject, name: string): string {
  return `${kind ?? ""}/${metadata?.namespace ?? ""}/${name}`;
}

function createdAt({ metadata }: KubeObject): number {
  return Date.parse(metadata?.creationTimestamp ?? "") || 0;
}
