// Logs and lists of deleted pods for components.
import { useEffect, useMemo, useState } from "preact/hooks";
import { PODS } from "../../api/builtin";
import { apiPath, type Query } from "../../api/objects";
import { request, toError } from "../../api/request";
import { LogSession, type LogState, type SessionOptions } from "./session";
import type { DeletedPod, LogSource } from "./sources";

/** Each request goes to every node, so the list is refreshed rarely. */
const REFRESH_MS = 60_000;
/** A node retains a log shortly after the pod disappears from the API. */
const SETTLE_MS = 2000;
const NONE: DeletedPods = { pods: [], unreachableNodes: [] };

export interface DeletedPods {
  /** Newest first. */
  pods: readonly DeletedPod[];
  unreachableNodes: readonly string[];
  error?: Error;
}

interface DeletedPodList {
  items: Omit<DeletedPod, "namespace">[];
  unreachableNodes: string[];
}

/** A new identity of `options` starts again with an empty buffer. */
export function useLogs(sources: readonly LogSource[], options: SessionOptions): LogState {
  const session = useMemo(() => new LogSession(options), [options]);
  useEffect(() => () => session.stop(), [session]);
  useEffect(() => session.update(sources), [session, sources]);
  return session.state.value;
}

/** The deleted pods of that name (`_` for all) whose logs are retained. A change of `version` refreshes the list. */
export function useDeletedPods(namespaces: readonly string[], name: string, query: Query, version = ""): DeletedPods {
  const target = (namespace: string) => ({ namespace, name, subresource: "log" });
  const requests = namespaces.map((namespace) => [
    namespace,
    apiPath(PODS, target(namespace), { ...query, deleted: "list" }),
  ]);
  const key = JSON.stringify(requests);
  const [state, setState] = useState<{ key: string; value: DeletedPods }>();
  useEffect(() => {
    let isActive = true;
    const load = async (): Promise<void> => {
      const value = await listDeletedPods(JSON.parse(key) as [string, string][]);
      if (isActive) setState({ key, value });
    };
    const first = setTimeout(() => void load());
    const second = setTimeout(() => void load(), SETTLE_MS);
    const later = setInterval(() => document.hidden || void load(), REFRESH_MS);
    return () => {
      isActive = false;
      clearTimeout(first);
      clearTimeout(second);
      clearInterval(later);
    };
  }, [key, version]);
  return state?.key === key ? state.value : NONE;
}

async function listDeletedPods(requests: [namespace: string, path: string][]): Promise<DeletedPods> {
  const pods: DeletedPod[] = [];
  const unreachable = new Set<string>();
  let error: Error | undefined;
  for (const [namespace, path] of requests) {
    try {
      const { items, unreachableNodes } = await request<DeletedPodList>(path);
      pods.push(...items.map((item) => ({ ...item, namespace })));
      for (const node of unreachableNodes) unreachable.add(node);
      // All requests search the same nodes, and each would wait for the unreachable node again.
      if (unreachable.size > 0) break;
    } catch (thrown) {
      error = toError(thrown);
    }
  }
  pods.sort((left, right) => right.deletionTimestamp.localeCompare(left.deletionTimestamp));
  return { pods, unreachableNodes: [...unreachable], error };
}
