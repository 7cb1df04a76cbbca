// Loads the entries of an object's timeline from every source that the user may read.
import type { Deployment, ReplicaSet } from "kubernetes-types/apps/v1";
import type { HorizontalPodAutoscaler } from "kubernetes-types/autoscaling/v2";
import type { Event, Pod } from "kubernetes-types/core/v1";
import { useMemo } from "preact/hooks";
import { useCan } from "../api/access";
import { AUTOSCALERS, EVENTS, NAMESPACES, PODS, REPLICA_SETS } from "../api/builtin";
import { type ListOptions, useFetch, useList } from "../api/hooks";
import { type KubeObject, type Loadable, qualifiedName, type Query, type Resource, withQuery } from "../api/objects";
import { hasCode } from "../api/request";
import { fieldSelectorText, selectorText } from "../api/selector";
import { useDeletedPods } from "../pods/logs/hooks";
import type { DeletedPod } from "../pods/logs/sources";
import type { ObjectProps } from "../resources/view";
import {
  arrivalEntry,
  type Change,
  changeEntry,
  deletionEntry,
  earlierChanges,
  type Entry,
  eventEntry,
  exitEntries,
} from "./entries";
import { isMember, podNamePrefix } from "./members";

/** Deleted pods are listed per namespace, so a node's timeline searches at most this many. */
const MAX_NAMESPACES = 20;
const CHANGES_REFRESH_MS = 30_000;
const NONE: readonly never[] = [];

interface ChangeList {
  items: Change[];
  since: string;
  unavailableNodes: string[];
}

export interface TimelineData {
  entries: readonly Entry[];
  pods: readonly Pod[];
  deletedPods: readonly DeletedPod[];
  loading: boolean;
  /** The start of the change log, if the object is older. */
  changesSince?: string;
  /** Sentences that name what is missing. */
  gaps: string[];
}

export function useEntries({ resource, object }: ObjectProps): TimelineData {
  const { kind } = resource;
  const { namespace, name = "", uid, resourceVersion, creationTimestamp = "" } = object.metadata ?? {};
  const isWorkload = kind !== "Pod" && kind !== "Node";
  const { pods, deletedPods, podsVersion, gaps } = usePods({ resource, object });
  const own = fieldSelectorText({ "involvedObject.kind": kind, "involvedObject.name": name });
  const events = useReadable<Event>(EVENTS, { namespace, fieldSelector: isWorkload ? undefined : own });
  const scalers = useReadable<HorizontalPodAutoscaler>(isWorkload ? AUTOSCALERS : null, { namespace }).data;
  const replicaSets = useReadable<ReplicaSet>(kind === "Deployment" ? REPLICA_SETS : null, { namespace }).data;
  const changes = useChanges({ resource: qualifiedName(resource), namespace, name }, resourceVersion);
  const podQuery = { resource: "pods", namespace, namePrefix: podNamePrefix(name) };
  const podChanges = useChanges(useCan("list", PODS, { namespace }) && isWorkload ? podQuery : null, podsVersion).data;
  const entries = useMemo(() => {
    const known = new Set([
      `${kind}/${name}`,
      ...[...pods.map(({ metadata }) => metadata), ...deletedPods].map((pod) => `Pod/${pod?.name ?? ""}`),
      ...(scalers ?? [])
        .filter(({ spec }) => spec?.scaleTargetRef.kind === kind && spec.scaleTargetRef.name === name)
        .map(({ metadata }) => `HorizontalPodAutoscaler/${metadata?.name ?? ""}`),
    ]);
    const isRelated = ({ subject }: Entry) =>
      known.has(`${subject.kind}/${subject.name}`) || isMember({ kind, name }, subject);
    const owned = (replicaSets ?? []).filter(({ metadata }) =>
      metadata?.ownerReferences?.some((owner) => owner.uid === uid),
    );
    const logged = changes.data?.items ?? [];
    const oldestFirst = (events.data ?? []).toSorted(
      (a, b) => Number(a.metadata.resourceVersion) - Number(b.metadata.resourceVersion),
    );
    return [
      ...earlierChanges(object, owned, logged),
      ...logged.toReversed().map((change) => changeEntry(change, kind, namespace)),
      ...(podChanges?.items ?? []).map((change) => changeEntry(change, "Pod", namespace)).filter(isRelated),
      ...oldestFirst.map(eventEntry).filter(isRelated),
      ...pods.flatMap(exitEntries),
      ...(kind === "Node" ? pods.map(arrivalEntry) : []),
      ...deletedPods.map(deletionEntry),
    ].filter(({ time }) => Number.isFinite(time));
  }, [
    object,
    kind,
    namespace,
    name,
    uid,
    pods,
    deletedPods,
    scalers,
    replicaSets,
    changes.data,
    podChanges,
    events.data,
  ]);
  const { since, unavailableNodes = [] } = changes.data ?? {};
  return {
    ...{ entries, pods, deletedPods },
    loading: events.loading || changes.loading,
    changesSince: Date.parse(since ?? "") > Date.parse(creationTimestamp) ? since : undefined,
    gaps: [
      ...gaps,
      ...describeFailure("events", events.error),
      // A server of an earlier release has no change log.
      ...describeFailure("the change log", hasCode(changes.error, 405) ? undefined : changes.error),
      ...describeSilence("Changes", unavailableNodes),
    ],
  };
}

function usePods({ resource: { kind }, object }: ObjectProps) {
  const { namespace, name = "" } = object.metadata ?? {};
  const isPod = kind === "Pod";
  // A CronJob has no selector, so its pods are recognized by name.
  const labelSelector = isPod || kind === "Node" ? "" : selectorText((object as Deployment).spec?.selector);
  const fieldSelector = kind === "Node" ? fieldSelectorText({ "spec.nodeName": name }) : undefined;
  const listed = useReadable<Pod>(isPod ? null : PODS, { namespace, labelSelector, fieldSelector });
  const pods = useMemo(() => {
    const isOwn = ({ metadata }: Pod) =>
      kind !== "CronJob" || isMember({ kind, name }, { kind: "Pod", name: metadata?.name ?? "" });
    return isPod ? [object as Pod] : (listed.data ?? NONE).filter(isOwn);
  }, [isPod, object, listed.data, kind, name]);
  const mayReadLogs = useCan("get", PODS, { namespace, name: isPod ? name : undefined, subresource: "log" });
  const namespaces = useSearchedNamespaces(namespace, pods);
  const podsVersion = pods.map(({ metadata }) => metadata?.uid).join();
  const query = { labelSelector, node: kind === "Node" ? name : undefined };
  const deleted = useDeletedPods(
    mayReadLogs ? namespaces.slice(0, MAX_NAMESPACES) : [],
    isPod ? name : "_",
    query,
    podsVersion,
  );
  const deletedPods = useMemo(
    () => deleted.pods.filter((pod) => kind !== "CronJob" || isMember({ kind, name }, { kind: "Pod", name: pod.name })),
    [deleted.pods, kind, name],
  );
  const gaps = [
    ...describeFailure("pods", listed.error),
    ...describeFailure("deleted pods", deleted.error),
    ...describeSilence("Deleted pods", deleted.unreachableNodes),
    ...(namespaces.length > MAX_NAMESPACES
      ? [`Deleted pods are listed for ${MAX_NAMESPACES} of ${namespaces.length} namespaces.`]
      : []),
  ];
  return { pods, deletedPods, podsVersion, gaps };
}

/** The object's namespace. For a node all namespaces, starting with those that have pods on it. */
function useSearchedNamespaces(namespace: string | undefined, pods: readonly Pod[]): string[] {
  const all = useReadable(namespace ? null : NAMESPACES, {}).data ?? [];
  if (namespace) return [namespace];
  const used = pods.map(({ metadata }) => metadata?.namespace ?? "").sort();
  const names = [...new Set([...used, ...all.map(({ metadata }) => metadata?.name ?? "")])];
  // A stable order avoids a new search whenever a pod arrives.
  return names.length > MAX_NAMESPACES ? names : names.sort();
}

function useReadable<T extends KubeObject>(resource: Resource | null, options: ListOptions): Loadable<readonly T[]> {
  return useList<T>(useCan("list", resource, { namespace: options.namespace }) ? resource : null, options);
}

function useChanges(query: Query | null, version: unknown): Loadable<ChangeList> {
  return useFetch<ChangeList>(query && withQuery("/shoal/v1/explain/changes", query), {
    everyMs: CHANGES_REFRESH_MS,
    version,
  });
}

function describeFailure(source: string, error: Error | undefined): string[] {
  return error ? [`Failed to load ${source}: ${error.message}`] : [];
}

function describeSilence(source: string, nodes: readonly string[]): string[] {
  return nodes.length > 0
    ? [`${source} may be missing, because these nodes did not respond: ${nodes.join(", ")}.`]
    : [];
}
