// The revisions of a workload, as `kubectl rollout history` lists them (pkg/polymorphichelpers/history.go in kubectl).
import type { ControllerRevision, ReplicaSet } from "kubernetes-types/apps/v1";
import type { Pod, PodTemplateSpec } from "kubernetes-types/core/v1";
import type { KubeObject } from "../api/objects";
import { isControlledBy, isKind, nameOf, templateOf } from "./workload";

export const REVISION = "deployment.kubernetes.io/revision";
export const RESTARTED_AT = "kubectl.kubernetes.io/restartedAt";
const CHANGE_CAUSE = "kubernetes.io/change-cause";
const TEMPLATE_HASH = "pod-template-hash";
const REVISION_HASH = "controller-revision-hash";
/** The maps of a pod template, and the structs that Kubernetes does not hold by pointer. */
const EMPTY_IF_ABSENT = new Set(
  "annotations labels limits matchLabels metadata nodeSelector requests resources".split(" "),
);

export interface Revision {
  number: number;
  /** The ReplicaSet or ControllerRevision. */
  source: KubeObject;
  /** Without the label and the patch directive that the controller adds. */
  template: PodTemplateSpec;
  changeCause?: string;
  /** The workload has this template now. */
  isCurrent: boolean;
}

/** Newest first. `sources` may include the ReplicaSets or ControllerRevisions of other workloads. */
export function revisionsOf(workload: KubeObject, sources: readonly KubeObject[]): Revision[] {
  const current = withoutHash(templateOf(workload) ?? {});
  return sources
    .filter((source) => isControlledBy(source, workload))
    .map((source) => {
      const template = storedTemplate(source);
      const changeCause = source.metadata?.annotations?.[CHANGE_CAUSE];
      return { number: revisionNumber(source), source, template, changeCause, isCurrent: isEqual(template, current) };
    })
    .filter(({ number }) => Number.isInteger(number))
    .sort((left, right) => right.number - left.number);
}

export function revisionNumber(source: KubeObject): number {
  if (isKind(source, "ReplicaSet")) return Number(source.metadata?.annotations?.[REVISION] ?? 0);
  return (source as ControllerRevision).revision;
}

/** The target of `kubectl rollout undo` without `--to-revision`: the second highest revision. */
export function previousRevision(revisions: readonly Revision[]): Revision | undefined {
  return revisions[1];
}

export function isPodOf(pod: Pod, { source }: Revision): boolean {
  if (isKind(source, "ReplicaSet")) return isControlledBy(pod, source);
  // A StatefulSet labels its pods with the name of the revision, and a DaemonSet with the hash.
  const label = pod.metadata?.labels?.[REVISION_HASH];
  return label !== undefined && (label === nameOf(source) || label === source.metadata?.labels?.[REVISION_HASH]);
}

/** One line on what a revision changed, such as "image of web, env of web". */
export function summarizeChange(before: PodTemplateSpec | undefined, after: PodTemplateSpec): string {
  if (!before) return "";
  const { containers: oldContainers = [], ...oldSpec } = before.spec ?? {};
  const { containers = [], ...spec } = after.spec ?? {};
  const changes = containers.flatMap((container) => {
    const old = oldContainers.find(({ name }) => name === container.name);
    if (!old) return [`container ${container.name} added`];
    return changedKeys(old, container).map((key) => (containers.length > 1 ? `${key} of ${container.name}` : key));
  });
  const removed = oldContainers.filter((old) => !containers.some(({ name }) => name === old.name));
  const annotations = changedKeys(before.metadata?.annotations ?? {}, after.metadata?.annotations ?? {});
  const all = [
    ...changes,
    ...removed.map(({ name }) => `container ${name} removed`),
    ...changedKeys(oldSpec, spec),
    ...(isEqual(before.metadata?.labels, after.metadata?.labels, "labels") ? [] : ["labels"]),
    ...annotations.map((key) => (key === RESTARTED_AT || key === "shoal.dev/restarted-at" ? "restart" : "annotations")),
  ];
  return [...new Set(all)].join(", ");
}

/**
 * Deep equality of JSON values, which are those of `field` if it is given. As in Kubernetes' semantic comparison, an
 * empty list or map equals an absent one. An empty struct does not: `namespaceSelector: {}` selects all namespaces.
 */
export function isEqual(left: unknown, right: unknown, field = ""): boolean {
  const empty = Array.isArray(left ?? right) || EMPTY_IF_ABSENT.has(field) ? {} : undefined;
  const before = left ?? empty;
  const after = right ?? empty;
  if (before === after) return true;
  return typeof before === "object" && typeof after === "object" && changedKeys(before, after).length === 0;
}

function changedKeys(left: object, right: object): string[] {
  const before = new Map<string, unknown>(Object.entries(left));
  const after = new Map<string, unknown>(Object.entries(right));
  const keys = new Set([...before.keys(), ...after.keys()]);
  return [...keys].filter((key) => !isEqual(before.get(key), after.get(key), key));
}

function storedTemplate(source: KubeObject): PodTemplateSpec {
  if (isKind(source, "ReplicaSet")) return withoutHash((source as ReplicaSet).spec?.template ?? {});
  const data = (source as ControllerRevision).data as { spec?: { template?: PodTemplateSpec } } | undefined;
  const { metadata, spec } = data?.spec?.template ?? {};
  return { metadata, spec };
}

function withoutHash({ metadata, spec }: PodTemplateSpec): PodTemplateSpec {
  const labels = Object.entries(metadata?.labels ?? {}).filter(([key]) => key !== TEMPLATE_HASH);
  return { metadata: { ...metadata, labels: Object.fromEntries(labels) }, spec };
}
