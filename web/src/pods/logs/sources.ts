// The logs that pods have, including retained logs of deleted pods, and the requests that read them.
import type { Pod } from "kubernetes-types/core/v1";
import { PODS } from "../../api/builtin";
import { apiPath, type Query } from "../../api/objects";
import { containersOf } from "../status";

const MAX_LABEL_WIDTH = 22;

/** The log of one container. */
export interface LogSource {
  /** Stays the same when the container restarts. */
  key: string;
  label: string;
  namespace: string;
  pod: string;
  container: string;
  /** Identifies the instance of the container that has the log. */
  instance: string;
  /** Whether the log can still grow. */
  isRunning: boolean;
  query?: Query;
}

/** An item of the response to `deleted=list` (src/api/handlers/deleted_logs.rs), with its namespace. */
export interface DeletedPod {
  namespace: string;
  name: string;
  uid: string;
  node: string;
  containers: string[];
  deletionTimestamp: string;
}

/** The containers that have started. With `previous`, the instances before their last restarts. */
export function podSources(pod: Pod, previous: boolean): LogSource[] {
  const { namespace = "", name = "", uid = "" } = pod.metadata ?? {};
  const containers = containersOf(pod);
  return containers.flatMap(({ name: container, status }) => {
    const { state, lastState, containerID, restartCount } = status ?? {};
    const last = lastState?.terminated;
    if (previous ? !last : !(state?.running ?? state?.terminated ?? last)) return [];
    return {
      key: `${uid}/${container}${previous ? "/previous" : ""}`,
      label: containers.length > 1 ? `${name}/${container}` : name,
      namespace,
      pod: name,
      container,
      instance: (previous ? last?.containerID : containerID) ?? String(restartCount),
      isRunning: !previous && state?.running !== undefined,
      query: previous ? { previous } : undefined,
    };
  });
}

export function deletedSources({ namespace, name, uid, node, containers }: DeletedPod, previous = false): LogSource[] {
  return containers.map((container) => ({
    key: `${uid}/${container}${previous ? "/previous" : ""}`,
    label: containers.length > 1 ? `${name}/${container}` : name,
    namespace,
    pod: name,
    container,
    instance: "deleted",
    isRunning: false,
    query: { deleted: true, uid, node, previous: previous || undefined },
  }));
}

export function logPath({ namespace, pod, container, query }: LogSource, options: Query = {}): string {
  return apiPath(PODS, { namespace, name: pod, subresource: "log" }, { container, ...query, ...options });
}

/** The column that names the source of each line. `width` is in characters. */
export interface SourceColumn {
  width: number;
  of: (label: string) => { text: string; width: number; color: number };
}

/** `undefined` for a single source. The labels lose the prefix that they share, such as the workload's name. */
export function sourceColumn(labels: readonly string[]): SourceColumn | undefined {
  if (labels.length < 2) return undefined;
  const start = sharedPrefixLength(labels);
  const width = Math.min(Math.max(...labels.map(({ length }) => length - start)), MAX_LABEL_WIDTH);
  const shorten = (text: string) => (text.length > width ? `…${text.slice(1 - width)}` : text);
  return {
    width,
    of: (label) => {
      const index = labels.indexOf(label);
      return { text: shorten(index < 0 ? label : label.slice(start)), width, color: Math.max(index, 0) };
    },
  };
}

function sharedPrefixLength([first = "", ...others]: readonly string[]): number {
  let length = 0;
  for (const { index } of first.matchAll(/[-/]/g)) {
    if (others.every((label) => label.startsWith(first.slice(0, index + 1)))) length = index + 1;
  }
  // The ordinal of a StatefulSet's pod is too short to be recognized alone.
  return /^\d{1,3}(\/|$)/.test(first.slice(length)) ? 0 : length;
}
