// Sums the capacity of nodes, and the requests and usage of pods.
import type { Pod } from "kubernetes-types/core/v1";
import type { KubeObject } from "../api/objects";
import { parseQuantity } from "../api/quantity";

export type Quantities = Partial<Record<string, string>>;

/** A NodeMetrics has `usage`, and a PodMetrics has `containers`. */
export interface Metrics extends KubeObject {
  usage?: Quantities;
  containers?: { usage?: Quantities }[] | null;
}

export function sumOf(lists: readonly (Quantities | undefined)[], name: string): number {
  return lists.reduce((sum, list) => sum + parseQuantity(list?.[name]), 0);
}

export function usageOf({ usage, containers }: Metrics, name: string): number {
  return sumOf([usage, ...(containers ?? []).map((container) => container.usage)], name);
}

/** The effective request, as the scheduler computes it: PodRequests in k8s.io/component-helpers/resource. */
export function requestOf({ spec }: Pod, name: string): number {
  const overhead = parseQuantity(spec?.overhead?.[name]);
  const ofPod = (spec as { resources?: { requests?: Quantities } } | undefined)?.resources?.requests?.[name];
  if (ofPod !== undefined) return parseQuantity(ofPod) + overhead;
  let sidecars = 0;
  let initPeak = 0;
  for (const { resources, restartPolicy } of spec?.initContainers ?? []) {
    const request = parseQuantity(resources?.requests?.[name]);
    initPeak = Math.max(initPeak, sidecars + request);
    if (restartPolicy === "Always") sidecars += request;
  }
  const running = sumOf(
    (spec?.containers ?? []).map(({ resources }) => resources?.requests),
    name,
  );
  return Math.max(initPeak, running + sidecars) + overhead;
}
