// Live data for components. Components that ask for the same list share one watch. A `null` argument loads nothing.
import { useEffect, useMemo, useState } from "preact/hooks";
import { Collection, type CollectionState, type TableRow } from "./collection";
import { apiPath, apiVersionOf, type KubeObject, type Loadable, type Resource } from "./objects";
import { ApiError, hasCode, request, toError } from "./request";

/** An unused list is kept this long, because the next page often needs it. */
const LINGER_MS = 5000;
const IDLE = { loading: false };
const LOADING = { loading: true };

export interface ListOptions {
  /** Absent or empty: all namespaces. */
  namespace?: string;
  labelSelector?: string;
  fieldSelector?: string;
}

const shared = new Map<string, { collection: Collection; users: number; linger?: number }>();

function useCollection<T>(resource: Resource | null, options: ListOptions, asTable: boolean): CollectionState<T> {
  const { namespace, labelSelector, fieldSelector } = options;
  const path = resource && apiPath(resource, { namespace }, { labelSelector, fieldSelector });
  const [apiVersion, kind] = resource ? [apiVersionOf(resource), resource.kind] : [];
  const key = `${asTable ? "table" : "list"} ${path ?? ""}`;
  const [, setState] = useState<CollectionState<KubeObject>>();
  useEffect(() => {
    if (!path) return;
    const entry = shared.get(key) ?? { collection: new Collection(path, { apiVersion, kind }, asTable), users: 0 };
    shared.set(key, entry);
    entry.users += 1;
    clearTimeout(entry.linger);
    const unsubscribe = entry.collection.state.subscribe(setState);
    return () => {
      unsubscribe();
      entry.users -= 1;
      if (entry.users > 0) return;
      entry.linger = window.setTimeout(() => {
        entry.collection.stop();
        shared.delete(key);
      }, LINGER_MS);
    };
  }, [key, path, apiVersion, kind, asTable]);
  return path ? ((shared.get(key)?.collection.state.peek() ?? LOADING) as CollectionState<T>) : IDLE;
}

/** Whole objects, in no particular order. An object keeps its identity until it changes. */
export function useList<T extends KubeObject>(
  resource: Resource | null,
  options: ListOptions = {},
): Loadable<readonly T[]> {
  return useCollection<T>(resource, options, false);
}

/** The rows and columns that kubectl shows. */
export function useTable(resource: Resource | null, options: ListOptions = {}): CollectionState<TableRow> {
  return useCollection<TableRow>(resource, options, true);
}

/** One object. The error has the code 404 while it does not exist. */
export function useObject<T extends KubeObject>(
  resource: Resource | null,
  namespace: string | undefined,
  name: string,
): Loadable<T> {
  const list = useList<T>(resource, { namespace, fieldSelector: `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}` });
  // The user may have the permission to get, but not to list.
  const mustGet = resource !== null && [403, 405].some((code) => hasCode(list.error, code));
  const fetched = useFetch<T>(mustGet ? apiPath(resource, { namespace, name }) : null, { everyMs: 5000 });
  const kind = resource?.kind ?? "";
  const listed = useMemo(() => {
    const data = list.data?.[0];
    const error = list.data && !data ? new ApiError(404, { message: `${kind} "${name}" does not exist.` }) : list.error;
    return { loading: list.loading, data, error };
  }, [list, kind, name]);
  return mustGet ? fetched : listed;
}

export interface FetchOptions {
  /** Repeats the request at this interval while the tab is visible. */
  everyMs?: number;
  /** A change of this value repeats the request at once. */
  version?: unknown;
}

/** The JSON at an API path that has no watch. */
export function useFetch<T>(path: string | null, { everyMs, version }: FetchOptions = {}): Loadable<T> {
  const [state, setState] = useState<{ path: string; value: Loadable<T> }>();
  useEffect(() => {
    if (!path) return;
    let [timer, isActive] = [0, true];
    const load = async (isFirst: boolean): Promise<void> => {
      try {
        if (isFirst || !document.hidden) {
          const data = await request<T>(path);
          if (isActive) setState({ path, value: { loading: false, data } });
        }
      } catch (thrown) {
        if (!isActive) return;
        const isGone = hasCode(thrown, 403) || hasCode(thrown, 404);
        setState((old) => {
          const data = old?.path === path && !isGone ? old.value.data : undefined;
          return { path, value: { loading: false, data, error: toError(thrown) } };
        });
      }
      if (isActive && everyMs) timer = window.setTimeout(() => void load(false), everyMs);
    };
    void load(true);
    return () => {
      isActive = false;
      clearTimeout(timer);
    };
  }, [path, everyMs, version]);
  if (!path) return IDLE;
  return state?.path === path ? state.value : LOADING;
}
