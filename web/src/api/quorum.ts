// Detects that the node has no quorum. Its watches then stay open and silent, and only a read carries a warning.
import { useCan } from "./access";
import { PODS } from "./builtin";
import { apiPath } from "./objects";
import { Poller } from "./poller";
import { request } from "./request";
import { useShared } from "./shared";

const INTERVAL_MS = 10_000;

/** False while that is unknown, and if the user may not list pods. */
export function useIsStale(namespace: string): boolean {
  // No pod has this name, so the list is empty.
  const path = apiPath(PODS, { namespace: namespace || "default" }, { fieldSelector: "metadata.name=-" });
  const load = async (): Promise<boolean> => {
    let isStale = false;
    // `Stale` in src/registry/read.rs defines the text.
    await request(path, { onWarning: (text) => (isStale ||= text.includes("may be stale")) });
    return isStale;
  };
  const key = useCan("list", PODS, { namespace }) ? `stale ${path}` : null;
  return useShared(key, () => new Poller(load, INTERVAL_MS), 0)?.data ?? false;
}
