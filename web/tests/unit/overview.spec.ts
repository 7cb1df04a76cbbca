// The problems, the verdict and the sums of the overview.
import { expect, test } from "@playwright/test";
import type { Node, Pod } from "kubernetes-types/core/v1";
import type { KubeObject } from "../../src/api/objects";
import { findProblems, type Observations, type Problem } from "../../src/overview/problems";
import { requestOf } from "../../src/overview/usage";
import { headlineOf, nodeHealths, type Scope } from "../../src/overview/verdict";
import { groupPods } from "../../src/overview/workloads";

const NOW = Date.parse("2026-01-01T12:00:00Z");
const CRASHING = {
  phase: "Running",
  containerStatuses: [
    { name: "app", state: { waiting: { reason: "CrashLoopBackOff" } }, lastState: { terminated: { exitCode: 3 } } },
  ],
};
const EXITED = {
  phase: "Running",
  containerStatuses: [{ name: "app", state: { terminated: { exitCode: 3, reason: "Error" } } }],
};
const PENDING = {
  phase: "Pending",
  conditions: [{ type: "PodScheduled", status: "False", message: "0/3 nodes are available." }],
};
const EVICTED = { phase: "Failed", reason: "Evicted" };
const TIMED_OUT = { type: "Progressing", status: "False", reason: "ProgressDeadlineExceeded" };

function pod(status: object, deployment?: string, namespace = "shop"): Pod {
  const ownerReferences = deployment ? [{ kind: "ReplicaSet", name: `${deployment}-abc`, controller: true }] : [];
  const metadata = { name: "pod", namespace, labels: { "pod-template-hash": "abc" }, ownerReferences };
  return { kind: "Pod", metadata, spec: { containers: [{ name: "app" }] }, status } as Pod;
}

function deployment(name: string, availableReplicas: number, ...conditions: object[]): KubeObject {
  const status = { observedGeneration: 1, replicas: 2, updatedReplicas: 2, availableReplicas, conditions };
  const metadata = { name, namespace: "shop", generation: 1 };
  return { apiVersion: "apps/v1", kind: "Deployment", metadata, spec: { replicas: 2 }, status } as KubeObject;
}

function scheduledJob(hour: number, type: string): KubeObject {
  const ownerReferences = [{ kind: "CronJob", name: "backup", controller: true }];
  const metadata = {
    name: `backup-${hour}`,
    namespace: "shop",
    creationTimestamp: `2026-01-01T0${hour}:00:00Z`,
    ownerReferences,
  };
  return {
    apiVersion: "batch/v1",
    kind: "Job",
    metadata,
    status: { conditions: [{ type, status: "True" }] },
  } as KubeObject;
}

function node(name: string, conditions: Record<string, string>): Node {
  return {
    kind: "Node",
    metadata: { name },
    status: { conditions: Object.entries(conditions).map(([type, status]) => ({ type, status })) },
  };
}

type State = Partial<Observations> & { objects?: KubeObject[]; pods?: Pod[] };

function problemsOf({ objects = [], pods = [], ...rest }: State): Problem[] {
  return findProblems({ ...groupPods(objects, pods, NOW), ...rest }, NOW);
}

const CASES: Record<string, [State, string[]]> = {
  "merge the crashing pods of a workload": [
    { objects: [deployment("web", 0, TIMED_OUT)], pods: [pod(CRASHING, "web"), pod(EXITED, "web")] },
    ["failed web CrashLoopBackOff 2"],
  ],
  "rank an outage above a loss of capacity": [
    { objects: [deployment("api", 1), deployment("web", 0)], pods: [pod(CRASHING, "api"), pod(PENDING, "web")] },
    ["failed web Pending 1", "degraded api CrashLoopBackOff 1"],
  ],
  "do not assign a pod to a workload of another namespace": [
    { objects: [deployment("web", 2)], pods: [pod(CRASHING, "web", "blog")] },
    ["failed pod CrashLoopBackOff 1"],
  ],
  "omit an evicted pod that was replaced": [{ objects: [deployment("web", 2)], pods: [pod(EVICTED, "web")] }, []],
  "include an evicted pod without a controller": [{ pods: [pod(EVICTED)] }, ["failed pod Evicted 1"]],
  "include a controller that cannot create pods": [
    { objects: [deployment("web", 0, { type: "ReplicaFailure", status: "True", reason: "FailedCreate" })] },
    ["failed web FailedCreate"],
  ],
  "omit a failed Job after a later success": [
    { objects: [scheduledJob(2, "Complete"), scheduledJob(1, "Failed")] },
    [],
  ],
  "include the latest failed Job": [
    { objects: [scheduledJob(1, "Failed"), scheduledJob(2, "Failed")] },
    ["failed backup-2 Failed"],
  ],
  "list a node once, and before the workloads": [
    {
      verdict: { health: "degraded", reasons: ["voters down: n2", "nodes not ready: n2"] },
      nodes: [node("n1", { Ready: "True", DiskPressure: "True" }), node("n2", { Ready: "Unknown" })],
      pods: [pod(CRASHING)],
    },
    ["failed n2 NotReady", "failed pod CrashLoopBackOff 1", "degraded Replicas down", "degraded n1 DiskPressure"],
  ],
  "include an unknown reason of the cluster": [
    { verdict: { health: "degraded", reasons: ["new"] } },
    ["degraded Degraded"],
  ],
  "merge the reasons for a lost quorum": [
    { verdict: { health: "noQuorum", reasons: ["a", "b"] } },
    ["failed No quorum"],
  ],
  "include a lost claim, but no pending claim": [
    { claims: ["Lost", "Pending"].map((phase) => ({ metadata: { name: "data" }, status: { phase } })) },
    ["failed data Lost"],
  ],
};

for (const [name, [state, expected]] of Object.entries(CASES)) {
  test(`problems ${name}`, () => {
    const summaries = problemsOf(state).map(({ health, subject, reason, pods }) =>
      [health, subject?.object.metadata?.name, reason, pods].filter(Boolean).join(" "),
    );
    expect(summaries).toEqual(expected);
  });
}

test("the headline claims only the health that the user can observe", () => {
  const cases: [State, Partial<Scope>, string][] = [
    [{}, { cluster: "healthy" }, "The cluster is healthy"],
    [{}, {}, "No problems found"],
    [{}, { cluster: "healthy", isCurrent: false }, "The current state is unknown"],
    [{}, { cluster: "noQuorum", isCurrent: false }, "The cluster has no quorum"],
    [{ pods: [pod(CRASHING)] }, { namespace: "shop" }, "1 workload in shop needs attention"],
    [{ nodes: [node("n1", {})] }, { cluster: "healthy" }, "The cluster is degraded"],
  ];
  for (const [state, scope, title] of cases) {
    expect(headlineOf(problemsOf(state), { namespace: "", isCurrent: true, ...scope }).title).toBe(title);
  }
});

test("a pod's request follows the scheduler's rules", () => {
  const container = (cpu: string, restartPolicy?: string): object => ({
    resources: { requests: { cpu } },
    restartPolicy,
  });
  const cases: [object, number][] = [
    [{ containers: [container("1"), container("500m"), {}] }, 1.5],
    [{ containers: [container("1")], initContainers: [container("3")] }, 3],
    [{ containers: [container("2")], initContainers: [container("1", "Always")] }, 3],
    [{ containers: [container("1")], initContainers: [container("1", "Always"), container("3")] }, 4],
    [{ containers: [container("1")], resources: { requests: { cpu: "2" } }, overhead: { cpu: "250m" } }, 2.25],
  ];
  for (const [spec, cores] of cases) expect(requestOf({ spec } as Pod, "cpu")).toBe(cores);
});

test("an unreachable replica counts as failed while its Node is Ready", () => {
  const status = { conditions: [{ type: "Ready", status: "True" }] };
  const nodes = ["n1", "n2", "n3"].map((name): Node => ({
    apiVersion: "v1",
    kind: "Node",
    metadata: { name },
    status,
  }));
  const replicas = [{ node: "n1" }, { node: "n2", reachable: false }];
  expect(nodeHealths(nodes, replicas as never)).toEqual(["healthy", "failed", "healthy"]);
});
