// The resources that the cluster serves, updated as CustomResourceDefinitions come and go.
import { useEffect } from "preact/hooks";
import { useCan } from "./access";
import { DEFINITIONS } from "./builtin";
import { type DiscoveredResource, type DiscoveryDocument, parseDiscovery } from "./catalog";
import { useTable } from "./hooks";
import type { Loadable } from "./objects";
import { Poller, stable } from "./poller";
import { request } from "./request";
import { refreshShared, useShared } from "./shared";

export { type DiscoveredResource, findResource, resourceNamed } from "./catalog";

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/** For aggregated APIs, and for users who may not watch definitions. */
const REFRESH_MS = 30_000;
/** A node serves a new resource shortly after its definition changes. */
const SETTLE_MS = 300;
const KEY = "discovery";
const LOADING = { loading: true };

let seenDefinitions: unknown;
let settleTimer = 0;

/** Every resource, in its preferred version. The array keeps its identity until discovery changes. */
export function useResources(): Loadable<DiscoveredResource[]> {
  const state = useShared(KEY, () => new Poller(stable(load), REFRESH_MS), REFRESH_MS);
  const definitions = useTable(useCan("watch", DEFINITIONS) ? DEFINITIONS : null).data;
  useEffect(() => {
    if (!definitions || definitions === seenDefinitions) return;
    seenDefinitions = definitions;
    clearTimeout(settleTimer);
    settleTimer = window.setTimeout(refreshResources, SETTLE_MS);
  }, [definitions]);
  return state ?? LOADING;
}

/** Repeats discovery now, for example because a kind is unknown. */
export function refreshResources(): void {
  refreshShared(KEY);
}

async function load(): Promise<DiscoveredResource[]> {
  const requests = ["/api", "/apis"].map((path) => request<DiscoveryDocument>(path, { accept: AGGREGATED }));
  return parseDiscovery(await Promise.all(requests));
}
