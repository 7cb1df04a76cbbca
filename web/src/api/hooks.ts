// Live data for components. Components that ask for the same list share one watch. A `null` argument loads nothing.
import { useEffect, useMemo, useRef } from "preact/hooks";
import { Collection, type CollectionState, type TableRow } from "./collection";
import { apiPath, apiVersionOf, type KubeObject, type Loadable, type Resource } from "./objects";
import { Poller } from "./poller";
import { ApiError, hasCode, request } from "./request";
import { fieldSelectorText } from "./selector";
import { refreshShared, useShared } from "./shared";

/** An unused list is kept this long, because the next page often needs it. */
const LINGER_MS = 5000;
/** The interval for an object that the user may get, but not watch. */
const OBJECT_POLL_MS = 5000;
const IDLE = { loading: false };
const LOADING = { loading: true };

export interface ListOptions {
  /** Absent or empty: all namespaces. */
  namespace?: string;
  labelSelector?: string;
  fieldSelector?: string;
}

function useCollection<T>(resource: Resource | null, options: ListOptions, asTable: boolean): CollectionState<T> {
  const { namespace, labelSelector, fieldSelector } = options;
  const path = resource ? apiPath(resource, { namespace }, { labelSelector, fieldSelector }) : "";
  const types = resource ? { apiVersion: apiVersionOf(resource), kind: resource.kind } : {};
  const key = resource && `${asTable ? "table" : "list"} ${path}`;
  const state = useShared(key, () => new Collection(path, types, asTable), LINGER_MS);
  return resource ? ((state ?? LOADING) as CollectionState<T>) : IDLE;
}

/** Whole objects, in no particular order. An object keeps its identity until it changes. */
export function useList<T extends KubeObject>(
  resource: Resource | null,
  options: ListOptions = {},
): Loadable<readonly T[]> {
  return useCollection<T>(resource, options, false);
}

/** The rows and columns that kubectl shows. A long table has its first rows while it is still `loading`. */
export function useTable(resource: Resource | null, options: ListOptions = {}): CollectionState<TableRow> {
  return useCollection<TableRow>(resource, options, true);
}

/** One object. The error has the code 404 while it does not exist. */
export function useObject<T extends KubeObject>(
  resource: Resource | null,
  namespace: string | undefined,
  name: string,
): Loadable<T> {
  const list = useList<T>(resource, { namespace, fieldSelector: fieldSelectorText({ "metadata.name": name }) });
  // The user may have the permission to get, but not to list. Some aggregated APIs have no field selectors.
  const mustGet = resource !== null && [400, 403, 405].some((code) => hasCode(list.error, code));
  const fetched = useFetch<T>(mustGet ? apiPath(resource, { namespace, name }) : null, { everyMs: OBJECT_POLL_MS });
  const kind = resource?.kind ?? "";
  const listed = useMemo(() => {
    const data = list.data?.find(({ metadata }) => metadata?.name === name);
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

/** The JSON at an API path that has no watch. A temporary failure is retried. */
export function useFetch<T>(path: string | null, { everyMs, version }: FetchOptions = {}): Loadable<T> {
  const key = path ? `fetch ${everyMs ?? 0} ${path}` : null;
  const state = useShared(key, () => new Poller(() => request<T>(path ?? ""), everyMs), 0);
  const last = useRef({ key, version });
  useEffect(() => {
    if (key && key === last.current.key && !Object.is(version, last.current.version)) refreshShared(key);
    last.current = { key, version };
  }, [key, version]);
  return key ? (state ?? LOADING) : IDLE;
}
