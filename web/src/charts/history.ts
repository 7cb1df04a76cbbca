// The usage history API (docs/operate/history.md).
import { NODE_HISTORIES, POD_HISTORIES, WORKLOAD_HISTORIES } from "../api/builtin";
import { useFetch } from "../api/hooks";
import { apiPath, type KubeObject, type Loadable } from "../api/objects";

const RESOURCES = { pod: POD_HISTORIES, workload: WORKLOAD_HISTORIES, node: NODE_HISTORIES };
/** Nodes record a point every 30 seconds. */
const REFRESH_MS = 30_000;

export type Metric =
  | "cpuCores"
  | "memoryBytes"
  | "readBytesPerSecond"
  | "writtenBytesPerSecond"
  | "receivedBytesPerSecond"
  | "sentBytesPerSecond"
  | "requestsPerSecond"
  | "errorsPerSecond"
  | "instances";

/** An absent metric is unknown, which is not the same as zero. */
export type Readings = Partial<Record<Metric, { mean: number; peak: number }>>;

export interface Series {
  summary?: Readings;
  points?: (Readings & { time: string })[];
}

export interface History extends KubeObject, Series {
  containers?: (Series & { name: string })[];
  ingress?: Series;
  /** The interval between points. */
  stepSeconds?: number;
  unavailableNodes?: string[];
}

export interface HistoryTarget {
  of: keyof typeof RESOURCES;
  namespace?: string;
  /** A workload's name is `KIND.NAME`, such as `deployment.web`. */
  name: string;
}

/** The history of the period `range` (`1m` to `7d`) that ends now. The error has the code 404 if there are no readings. */
export function useHistory(target: HistoryTarget | null, range = "1h"): Loadable<History> {
  return useFetch<History>(target && apiPath(RESOURCES[target.of], target, { range }), { everyMs: REFRESH_MS });
}
