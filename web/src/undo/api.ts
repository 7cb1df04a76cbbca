// The history of objects, and the requests that undo a change or purge it.
import { groupOf, type Query, type Resource, withQuery } from "../api/objects";
import { request, type RequestOptions } from "../api/request";

const PREFIX = "/shoal/v1/undo";
const RETRY_MS = 1000;
const TIMEOUT_MINUTES = 5;

export interface UndoTarget {
  /** The qualified name, such as `deployments.apps`. */
  resource: string;
  /** Absent or empty for a cluster-scoped object. */
  namespace?: string;
  name: string;
}

export interface ChangedField {
  path: string;
  /** `null` if the field was absent. */
  before: unknown;
  after: unknown;
  /** Whether the server replaced a Secret's values with a placeholder. */
  hidden: boolean;
}

export interface HistoryEntry extends UndoTarget {
  revision: number;
  time: string;
  verb: "create" | "update" | "delete";
  apiVersion: string;
  kind: string;
  user: string;
  manager: string;
  /** The revision that this write undid. */
  undoOf: number | null;
  undoable: boolean;
  fields?: ChangedField[];
  hasMoreFields?: boolean;
}

export interface HistoryList {
  /** Zero if the cluster records no history. */
  keepSeconds: number;
  hasMore: boolean;
  /** Newest first. */
  items: HistoryEntry[];
}

export interface ObjectOutcome extends UndoTarget {
  outcome: "restored" | "reverted" | "purged" | "unchanged" | "skipped" | "waiting" | "failed";
  message?: string;
}

export interface UndoResult {
  state: "done" | "waiting" | "failed";
  fields?: ChangedField[];
  objects: ObjectOutcome[];
}

export type UndoAction = "revert" | "purge";

export interface UndoRequest extends UndoTarget {
  revision?: number;
  dryRun?: boolean;
  force?: boolean;
  allowEmptyVolumes?: boolean;
  acceptDataLoss?: boolean;
}

export function historyPath({ resource, namespace, name }: UndoTarget, query: Query): string {
  return withQuery(`${PREFIX}/history`, { resource, namespace, name, ...query });
}

export function deletionsPath(namespace: string, limit: number): string {
  return withQuery(`${PREFIX}/deletions`, { namespace, limit });
}

/** Only the fields that identify the object, because the server rejects unknown ones. */
export function targetOf({ resource, namespace, name }: UndoTarget): UndoTarget {
  return { resource, namespace: namespace || undefined, name };
}

/** The entry's resource, which the cluster may no longer serve. */
export function resourceOf({ resource, apiVersion, kind, namespace }: HistoryEntry): Resource {
  const version = apiVersion.slice(apiVersion.indexOf("/") + 1);
  const plural = resource.split(".")[0] ?? "";
  return { group: groupOf(apiVersion), version, plural, kind, namespaced: Boolean(namespace) };
}

export function sendUndo(action: UndoAction, body: UndoRequest, options: RequestOptions = {}): Promise<UndoResult> {
  return request<UndoResult>(`${PREFIX}/${action}`, { ...options, method: "POST", body });
}

/** Repeats the request while the server waits, for example for a volume. Throws unless it ends as `done`. */
export async function completeUndo(
  action: UndoAction,
  body: UndoRequest,
  options: RequestOptions & { onProgress: (result: UndoResult) => void },
): Promise<void> {
  const deadline = Date.now() + TIMEOUT_MINUTES * 60_000;
  while (Date.now() < deadline) {
    const result = await sendUndo(action, body, options);
    options.onProgress(result);
    if (result.state === "done") return;
    if (result.state === "failed") {
      const failed = result.objects.find(({ outcome }) => outcome === "failed");
      throw new Error(failed ? `${failed.resource} ${failed.name}: ${failed.message ?? ""}` : "The request failed.");
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
  throw new Error(`It did not finish within ${TIMEOUT_MINUTES} minutes. Repeat it to continue.`);
}
