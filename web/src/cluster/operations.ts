// Cordons and drains a node through the Kubernetes API, so that RBAC and the audit log see the user.
import type { Node, Pod } from "kubernetes-types/core/v1";
import { NODES, PODS } from "../api/builtin";
import { apiPath } from "../api/objects";
import { FIELD_MANAGER, isRefusal, MERGE_PATCH, request } from "../api/request";
import { afterFailedEviction, beginDrain, type DrainEntry, dueEvictions, observe, type Risk } from "./drain";

const ROUND_MS = 1000;
/** kubectl also retries a refused eviction after 5 seconds. */
const ROUNDS_PER_RETRY = 5;
const DRAIN_TIMEOUT_MINUTES = 15;

export function onNode(node: Node): string {
  return `spec.nodeName=${node.metadata?.name ?? ""}`;
}

export async function setCordoned({ metadata }: Node, isCordoned: boolean): Promise<void> {
  // The UID makes the patch fail if the node was replaced.
  const body = { metadata: { uid: metadata?.uid }, spec: { unschedulable: isCordoned || null } };
  const path = apiPath(NODES, { name: metadata?.name }, { fieldManager: FIELD_MANAGER });
  await request(path, { method: "PATCH", contentType: MERGE_PATCH, body });
}

export interface DrainOptions {
  accepted: readonly Risk[];
  /** Stops the drain. The node stays cordoned. */
  signal: AbortSignal;
  onProgress: (entries: readonly DrainEntry[]) => void;
}

/** Resolves when the node is drained or the signal is aborted. */
export async function drain(node: Node, { accepted, signal, onProgress }: DrainOptions): Promise<void> {
  const path = apiPath(PODS, {}, { fieldSelector: onNode(node) });
  const listPods = async (): Promise<Pod[]> => (await request<{ items: Pod[] }>(path)).items;
  const deadline = Date.now() + DRAIN_TIMEOUT_MINUTES * 60_000;
  await setCordoned(node, true);
  let pods = await listPods();
  let entries = beginDrain(pods);
  for (let round = 0; !signal.aborted; round += 1) {
    entries = observe(entries, pods, accepted);
    onProgress(entries);
    if (entries.every(({ state }) => state === "evicted")) return;
    if (Date.now() > deadline) throw new Error(`The pods did not leave within ${DRAIN_TIMEOUT_MINUTES} minutes.`);
    for (const entry of dueEvictions(entries, accepted)) {
      if (signal.aborted) return;
      if (entry.state === "blocked" && round % ROUNDS_PER_RETRY !== 0) continue;
      const result = await evict(entry.pod);
      entries = entries.map((other) => (other === entry ? result : other));
      onProgress(entries);
    }
    await new Promise((resolve) => setTimeout(resolve, ROUND_MS));
    try {
      pods = await listPods();
    } catch (thrown) {
      // The drained node may have served the dashboard. The next round tries again.
      if (isRefusal(thrown)) throw thrown;
    }
  }
}

async function evict(pod: Pod): Promise<DrainEntry> {
  const { namespace, name, uid } = pod.metadata ?? {};
  const deleteOptions = { preconditions: { uid } };
  const body = { apiVersion: "policy/v1", kind: "Eviction", metadata: { namespace, name }, deleteOptions };
  try {
    await request(apiPath(PODS, { namespace, name, subresource: "eviction" }), { method: "POST", body });
    return { pod, state: "terminating" };
  } catch (thrown) {
    return afterFailedEviction(pod, thrown);
  }
}
