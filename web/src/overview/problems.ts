// Lists the current problems, worst first, each with its cause and the next step.
import type { Node, PersistentVolumeClaim, Pod } from "kubernetes-types/core/v1";
import { CLAIMS, NODES, PODS } from "../api/builtin";
import type { KubeObject, Resource } from "../api/objects";
import { controllerProblem } from "../applications/health";
import { controllerOf, nameOf } from "../applications/workload";
import type { ClusterStatus } from "../cluster/status";
import { links } from "../links";
import { diagnosePod } from "../pods/diagnose";
import { conditionOf, isFinished, podStatus } from "../pods/status";
import { toSentence } from "../ui/format";
import { compareHealth } from "../ui/health";
import type { Workload } from "./workloads";

export interface Problem {
  key: string;
  health: "failed" | "degraded";
  /** Absent for a problem of the whole cluster. */
  subject?: { resource: Resource; object: KubeObject };
  /** A few words, such as "CrashLoopBackOff". */
  reason: string;
  cause: string;
  nextStep: string;
  action: { label: string; href: string };
  /** The number of pods with this problem. */
  pods?: number;
  since?: string;
}

export interface Observations {
  verdict?: ClusterStatus["verdict"];
  nodes?: readonly Node[];
  claims?: readonly PersistentVolumeClaim[];
  workloads: readonly Workload[];
  unowned: readonly Pod[];
}

const POD_ACTIONS = { overview: "Inspect pod", logs: "View logs", events: "View events", yaml: "View YAML" };
const NODE_CONDITIONS: Partial<Record<string, string>> = {
  MemoryPressure: "Free memory or lower the pods' limits. The node evicts pods until then.",
  DiskPressure: "Free disk space, for example with `shoal image prune`. The node evicts pods until then.",
  PIDPressure: "Find the pod that starts too many processes.",
  NetworkUnavailable: "Run `shoal doctor` on the node.",
};
/** Matches the reasons of src/plan/cluster/status/verdict.rs. Other reasons get the general advice. */
const CLUSTER_ADVICE: [pattern: RegExp, reason: string, nextStep: string, tab?: string][] = [
  [
    /^(voters|standbys) down/,
    "Replicas down",
    "Start the nodes, or replace them if they are permanently lost.",
    "control-plane",
  ],
  [/^no leader/, "No leader", "If this lasts, check the voters' logs, disks and network.", "control-plane"],
  [/^the disk of/, "Disk full", "Free space in the data directory. Writes resume automatically."],
  [/^failing (tasks|controllers)/, "Failing components", "Read the last error of each component.", "control-plane"],
  [/^nodes /, "Nodes", "Inspect the conditions of each node."],
  [/backup/, "Backups", "Check the schedule and its last error.", "backups"],
];

export function findProblems(
  { verdict, nodes, claims = [], workloads, unowned }: Observations,
  now: number,
): Problem[] {
  // A controller has already replaced its finished pods.
  const current = unowned.filter((pod) => !isFinished(pod) || !controllerOf(pod));
  const problems = [
    ...clusterProblems(verdict, nodes !== undefined),
    ...(nodes ?? []).flatMap(nodeProblems),
    ...workloads.flatMap((workload) => workloadProblems(workload, now)),
    ...current.flatMap((pod) => podProblems([pod], undefined, now)),
    ...claims.flatMap(claimProblems),
  ];
  // The cluster and its nodes come first, because their problems cause problems of workloads.
  const layerOf = ({ subject }: Problem): number => (subject ? (subject.resource === NODES ? 1 : 2) : 0);
  return problems.sort(
    (a, b) =>
      compareHealth(a.health, b.health) ||
      layerOf(a) - layerOf(b) ||
      (b.pods ?? 0) - (a.pods ?? 0) ||
      a.key.localeCompare(b.key),
  );
}

function clusterProblems(verdict: Observations["verdict"], hasNodes: boolean): Problem[] {
  const actionFor = (tab?: string): Problem["action"] => ({ label: "Open cluster", href: links.cluster(tab) });
  if (verdict?.health === "noQuorum") {
    const cause = verdict.reasons.map(toSentence).join(" ");
    const nextStep = "Restore a majority of the voters. Until then, this page shows one node's local copy.";
    return [
      { key: "quorum", health: "failed", reason: "No quorum", cause, nextStep, action: actionFor("control-plane") },
    ];
  }
  // Each node has an entry of its own.
  const reasons = (verdict?.reasons ?? []).filter(
    (text) => !(hasNodes && /^nodes (not ready|under pressure)/.test(text)),
  );
  return reasons.map((text, index) => {
    const [, reason = "Degraded", nextStep = "Run `shoal status` for the details.", tab] =
      CLUSTER_ADVICE.find(([pattern]) => pattern.test(text)) ?? [];
    return {
      key: `cluster/${String(index).padStart(3)}`,
      health: "degraded",
      reason,
      cause: toSentence(text),
      nextStep,
      action: actionFor(tab),
    };
  });
}

function nodeProblems(node: Node): Problem[] {
  const conditions = node.status?.conditions ?? [];
  const ready = conditions.find(({ type }) => type === "Ready");
  const shared = {
    subject: { resource: NODES, object: node },
    action: { label: "Inspect node", href: links.of(NODES, node) },
  };
  if (ready?.status !== "True") {
    const cause = toSentence(ready?.message || "the node has not reported its status");
    const nextStep = "Check that the machine is running and reachable, and read its log with `journalctl -u shoal`.";
    return [
      {
        ...shared,
        key: keyOf(node),
        health: "failed",
        reason: "NotReady",
        cause,
        nextStep,
        since: ready?.lastTransitionTime,
      },
    ];
  }
  return conditions.flatMap(({ type, status, message, lastTransitionTime }): Problem[] => {
    const nextStep = Object.hasOwn(NODE_CONDITIONS, type) && NODE_CONDITIONS[type];
    if (status !== "True" || !nextStep) return [];
    const cause = toSentence(message || type);
    return [
      {
        ...shared,
        key: `${keyOf(node)}/${type}`,
        health: "degraded",
        reason: type,
        cause,
        nextStep,
        since: lastTransitionTime,
      },
    ];
  });
}

function workloadProblems(workload: Workload, now: number): Problem[] {
  const { resource, object, pods, health } = workload;
  const ofPods = podProblems(
    pods.filter((pod) => !isFinished(pod)),
    workload,
    now,
  );
  const condition = controllerProblem(object);
  // A rollout's timeout is only a consequence of its pods' problems.
  if (!condition || (condition.type === "Progressing" && ofPods.length > 0)) return ofPods;
  const isFailedJob = condition.type === "Failed";
  const own: Problem = {
    key: keyOf(object),
    health: health === "failed" ? "failed" : "degraded",
    subject: workload,
    reason: condition.reason ?? condition.type,
    cause: toSentence(condition.message || condition.type),
    nextStep: isFailedJob
      ? "Read the logs of the Job's pods."
      : "Read the workload's events, then correct its template or quota, or roll back.",
    action: isFailedJob
      ? { label: "View logs", href: links.of(resource, object, { tab: "logs" }) }
      : { label: "Inspect workload", href: links.of(resource, object) },
  };
  return [own, ...ofPods];
}

/** Merges the pods that have the same next step. Their status alternates, as between Error and CrashLoopBackOff. */
function podProblems(pods: readonly Pod[], workload: Workload | undefined, now: number): Problem[] {
  const problems = new Map<string, Problem>();
  for (const pod of pods) {
    const diagnosis = diagnosePod(pod, now);
    if (!diagnosis) continue;
    const { cause, nextStep, tab, container } = diagnosis;
    const known = problems.get(nextStep);
    if (known) {
      known.pods = (known.pods ?? 0) + 1;
      continue;
    }
    const status = podStatus(pod, now);
    if (status.health === "suspended") continue;
    const subject = workload ?? { resource: PODS, object: pod };
    problems.set(nextStep, {
      key: `${keyOf(subject.object)}/${nextStep}`,
      health: (workload ?? status).health === "failed" ? "failed" : "degraded",
      subject,
      reason: status.reason === "Running" ? "Not ready" : status.reason,
      cause,
      nextStep,
      action: {
        label: POD_ACTIONS[tab],
        href: links.of(PODS, pod, { tab, container: tab === "logs" ? container : undefined }),
      },
      pods: 1,
      since: (conditionOf(pod, "Ready") ?? conditionOf(pod, "PodScheduled"))?.lastTransitionTime,
    });
  }
  return [...problems.values()];
}

/** A Pending claim is not a problem by itself, because it usually waits for its first pod. */
function claimProblems(claim: PersistentVolumeClaim): Problem[] {
  if (claim.status?.phase !== "Lost") return [];
  return [
    {
      key: keyOf(claim),
      health: "failed",
      subject: { resource: CLAIMS, object: claim },
      reason: "Lost",
      cause: `PersistentVolume ${claim.spec?.volumeName ?? ""} no longer exists.`,
      nextStep: "Restore the PersistentVolume, or replace the claim.",
      action: { label: "Inspect claim", href: links.of(CLAIMS, claim) },
    },
  ];
}

function keyOf(object: KubeObject): string {
  return `${object.metadata?.namespace ?? ""}/${nameOf(object)}/${object.kind ?? ""}`;
}
