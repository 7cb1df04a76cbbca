// The decisions of the cluster page.
import { expect, test } from "@playwright/test";
import type { Node, Pod } from "kubernetes-types/core/v1";
import { ApiError } from "../../src/api/request";
import { actorTree, visibleRows } from "../../src/cluster/actors";
import { parseBackupFiles, parseSavedVolumes, parseSchedule } from "../../src/cluster/backups";
import { afterFailedEviction, beginDrain, dueEvictions, observe, type Risk } from "../../src/cluster/drain";
import { joinCommand } from "../../src/cluster/join";
import { hasLocalVolume, type PodMove, trackMoves } from "../../src/cluster/moves";
import { failureTolerance, nodeRows, nodeState } from "../../src/cluster/nodes";
import { parseTrace } from "../../src/cluster/trace";
import { tunnelRows } from "../../src/cluster/tunnels";

function node(name: string, ready = "True", unschedulable = false): Node {
  return { metadata: { name }, spec: { unschedulable }, status: { conditions: [{ type: "Ready", status: ready }] } };
}

function pod(name: string, nodeName: string, kind?: string, uid = name): Pod {
  const ownerReferences = kind ? [{ apiVersion: "apps/v1", kind, name: "owner", uid: kind, controller: true }] : [];
  return { metadata: { name, uid, ownerReferences }, spec: { nodeName, containers: [] } };
}

const terminating = (one: Pod): Pod => ({ ...one, metadata: { ...one.metadata, deletionTimestamp: "now" } });

test("a node's state combines its conditions with gossip", () => {
  for (const [object, gossip, label] of [
    [node("a"), "alive", "Ready"],
    [node("a", "True", true), "alive", "Cordoned"],
    [node("a", "True", true), "suspect", "Suspect"],
    [node("a"), "dead", "Unreachable"],
    [node("a", "Unknown"), "dead", "Dead"],
    [node("a", "False"), "alive", "Not ready"],
    [node("a", "Unknown"), undefined, "Not ready"],
    [{}, undefined, "Joining"],
  ] as const) {
    expect(nodeState(object, gossip && { state: gossip }).label).toBe(label);
  }
});

test("the failure tolerance counts only reachable voters", () => {
  for (const [replicas, tolerance] of Object.entries({ v: 0, vvv: 1, vvx: 0, vxxl: -1, vvvvx: 1 })) {
    const all = [...replicas].map((code) => ({
      ...{ node: code, matched: null, lag: null, reachable: code !== "x" },
      standing: code === "l" ? ("learner" as const) : ("voter" as const),
    }));
    expect(failureTolerance(all), replicas).toBe(tolerance);
  }
});

test("pod moves follow pods to their replacements", () => {
  const [web, other, db] = [
    pod("web", "a", "ReplicaSet"),
    pod("other", "b", "ReplicaSet"),
    pod("db", "a", "StatefulSet"),
  ];
  const [fresh, daemon] = [pod("fresh", "c", "ReplicaSet"), pod("daemon", "a", "DaemonSet")];
  const early = { ...fresh, metadata: { ...fresh.metadata, annotations: { "shoal.dev/replaces": "web" } } };
  const [up, down, cordoned] = [node("a"), node("a", "Unknown"), node("a", "True", true)];
  const cases: [string, [Node, ...Pod[]][], string[]][] = [
    ["waiting", [[down, web, daemon, other]], ["web waits"]],
    [
      "replaced",
      [
        [down, web, other],
        [down, terminating(web), other, fresh],
        [up, other, fresh],
      ],
      ["web > fresh"],
    ],
    [
      "replaced first",
      [
        [cordoned, web, other, early],
        [cordoned, other, early],
      ],
      ["web > fresh"],
    ],
    [
      "node returns",
      [
        [down, web],
        [up, web],
      ],
      [],
    ],
    [
      "only cordoned",
      [
        [cordoned, web],
        [cordoned, web],
      ],
      [],
    ],
    [
      "drained",
      [
        [cordoned, web, other],
        [cordoned, other],
        [cordoned, other, fresh],
      ],
      ["web > fresh"],
    ],
    [
      "deleted from a healthy node",
      [
        [up, web],
        [up, fresh],
      ],
      [],
    ],
    [
      "no controller",
      [
        [cordoned, pod("bare", "a")],
        [cordoned, pod("new", "b")],
      ],
      ["bare > none"],
    ],
    [
      "ordinals",
      [
        [cordoned, db],
        [cordoned, pod("db-2", "b", "StatefulSet"), pod("db", "b", "StatefulSet", "db again")],
      ],
      ["db > db again"],
    ],
  ];
  for (const [name, steps, expected] of cases) {
    let moves: readonly PodMove[] = [];
    let before: Pod[] | undefined;
    for (const [host, ...pods] of steps) {
      moves = trackMoves(moves, before ?? pods, pods, nodeRows([host]));
      before = pods;
    }
    const describe = ({ pod, hasLeft, replacement }: PodMove): string =>
      `${pod.metadata?.name} ${hasLeft ? `> ${replacement?.metadata?.uid ?? "none"}` : "waits"}`;
    expect(moves.map(describe), name).toEqual(expected);
  }
});

test("only a local volume on its node keeps a pod from moving", () => {
  const volumes = [{ name: "v", persistentVolumeClaim: { claimName: "data" } }];
  const db = { metadata: { namespace: "shop" }, spec: { nodeName: "a", containers: [], volumes } };
  for (const [driver, node, namespace, expected] of [
    ["local.shoal.dev", "a", "shop", true],
    ["local.shoal.dev", "b", "shop", false],
    ["local.shoal.dev", "a", "blog", false],
    ["nfs.csi.k8s.io", "a", "shop", false],
  ] as const) {
    const spec = {
      claimRef: { namespace, name: "data" },
      csi: { driver, volumeHandle: "", volumeAttributes: { node } },
    };
    expect(hasLocalVolume(db, [{ spec, status: { phase: "Bound" } }])).toBe(expected);
  }
});

test("a drain evicts bare pods last, and loses data only with consent", () => {
  const [web, bare] = [pod("web", "a", "ReplicaSet"), pod("bare", "a")];
  const cache = { ...pod("cache", "a", "Job"), spec: { containers: [], volumes: [{ name: "v", emptyDir: {} }] } };
  const stays = [pod("daemon", "a", "DaemonSet"), { ...pod("done", "a", "Job"), status: { phase: "Succeeded" } }];
  const entries = beginDrain([web, bare, cache, ...stays]);
  const cases: [Pod[], Risk[], string[]][] = [
    [
      [web, bare, cache, ...stays],
      ["bare", "emptyDir"],
      ["web", "cache"],
    ],
    [[web, bare, cache], ["bare"], ["web"]],
    [[terminating(web), bare], ["bare"], []],
    [[bare, pod("late", "a", "ReplicaSet"), ...stays], ["bare"], ["bare"]],
    [[bare], [], []],
  ];
  for (const [pods, accepted, due] of cases) {
    const names = dueEvictions(observe(entries, pods, accepted), accepted).map(({ pod }) => pod.metadata?.name);
    expect(names).toEqual(due);
  }
});

test("after a 404, a drain counts a pod as evicted only if it is no longer listed", () => {
  const web = pod("web", "a", "ReplicaSet");
  const entries = [afterFailedEviction(web, new ApiError(404, {}))];
  expect(dueEvictions(observe(entries, [web], []), [])).toHaveLength(1);
  expect(observe(entries, [], [])).toMatchObject([{ state: "evicted" }]);
});

test("a drain evicts the pod of a DaemonSet of another API group", () => {
  const owner = { apiVersion: "apps.kruise.io/v1alpha1", kind: "DaemonSet", name: "a", uid: "a", controller: true };
  const custom = { metadata: { name: "custom", ownerReferences: [owner] } };
  expect(beginDrain([custom, pod("daemon", "a", "DaemonSet")])).toEqual([{ pod: custom, state: "waiting" }]);
});

test("a trace gets a verdict", () => {
  const source = "pod web has 10.244.0.2 on node a";
  const query = "DNS query to 10.96.0.10:53/udp";
  const routed = ["db.shop.svc.cluster.local resolves to 10.96.0.7", "service shop/db routes to one of 2 endpoints"];
  const open = "10.244.1.3:5432 (pod shop/db): egress allowed, ingress no policy";
  const closed = "an endpoint (a pod in another namespace): egress no policy, ingress DROPPED by policy";
  for (const [lines, health, kinds] of [
    [[source, ...routed, open], "healthy", "Source pod,DNS,Service"],
    [[source, ...routed, open, closed], "degraded", "Source pod,DNS,Service"],
    [[source, "a service in another namespace routes to one of its endpoints", closed], "failed", "Source pod,Service"],
    [[source, "service shop/db has no ready endpoints: refused"], "failed", "Source pod,Service"],
    [[source, "service kube-system/kube-dns is served by the node itself"], "healthy", "Source pod,Service"],
    [[source, "[fd00::1]:80 (no pod): egress no policy, ingress no policy"], "unknown", "Source pod"],
    [[source, "example.com is not a cluster name; the query is forwarded"], "unknown", "Source pod,DNS"],
    [[source, `${query}: allowed`, ...routed, open], "healthy", "Source pod,DNS query,DNS,Service"],
    [[source, `${query}: DROPPED by policy`, ...routed, open, "note: a"], "failed", "Source pod,DNS query,DNS,Service"],
    [[source, open, "warning: the destination pod declares port 8080, not 80"], "degraded", "Source pod"],
    [[source, "db is not sent to cluster DNS"], "unknown", "Source pod,DNS"],
    [[source, "service shop/db holds the connection until its workload wakes"], "unknown", "Source pod,Service"],
    [[source], "failed", "Source pod"],
    [["pod web does not exist or is not scheduled to a node"], "failed", "Step"],
    [[source, "a line of a newer release"], "unknown", "Source pod,Step"],
  ] as const) {
    const trace = parseTrace(lines);
    expect([trace.health, trace.stages.map(({ kind }) => kind).join()], lines.join("\n")).toEqual([health, kinds]);
  }
});

test("the actor tree sums restarts and filters leaves", () => {
  const task = (name: string, restarts = 0) => ({
    name,
    restarts,
    up: restarts < 3,
    failing: false,
    lastFailure: null,
  });
  const actor = { name: "scheduler", node: "a", epoch: 2, state: "running", failures: 0, queue: 4, lastAction: null };
  const tree = actorTree([actor], [task("api", 1), task("store/writer"), task("store/compactor", 3)]);
  expect(visibleRows(tree, () => false).map(({ state, queue, restarts }) => [state, queue, restarts])).toEqual([
    ["1 controller", 4, undefined],
    ["2 of 3 running", undefined, 4],
  ]);
  const found = visibleRows(tree, () => false, "Writer").map(({ depth, name }) => `${depth} ${name}`);
  expect(found).toEqual(["0 Supervised tasks", "1 store", "2 store/writer"]);
});

test("the join command names live voters first and is safe to paste", () => {
  const command = joinCommand([
    { state: "alive", role: "worker", addresses: ["[fd00::4]:6443"] },
    { state: "dead", role: "voter", addresses: ["10.0.0.1:6443"] },
    { state: "alive", role: "voter", addresses: ["10.0.0.2:6443"] },
    { state: "alive", role: "voter", addresses: ["$(reboot)"] },
  ]);
  expect(command).toContain("--join '10.0.0.2:6443,[fd00::4]:6443' --token-file");
});

test("a damaged record of backups is empty", () => {
  for (const text of [undefined, "", "null", '{"files":3}', '{"files":[null]}', '{"files":[{"path":{}}]}']) {
    expect(parseBackupFiles(text)).toEqual([]);
  }
  const files = ["old", "new"].map((path) => ({ time: "t", node: "a", path }));
  expect(parseBackupFiles(JSON.stringify({ files })).map(({ path }) => path)).toEqual(["new", "old"]);
});

test("a schedule has no success from an earlier location", () => {
  const files = [{ time: "t", node: "a", path: "/mnt/a#3f9a1c20" }];
  const at = (directory: string): string => JSON.stringify({ schedule: { directory }, files, consecutiveFailures: 1 });
  expect(parseSchedule(at("/mnt/a"))).toMatchObject({ lastSuccess: files[0], isFailing: true });
  expect(parseSchedule(at("/mnt/b"))?.lastSuccess).toBeUndefined();
  expect(parseSchedule(JSON.stringify({ files }))).toBeUndefined();
});

test("a volume in a repository that cannot be read is not listed as saved", () => {
  const volume = (...times: number[]): object => ({ pv: { claim: "shop/db", backups: times.map((at) => [at]) } });
  const index = JSON.stringify({ repositories: { "/read": volume(2e6, 1e6), "/gone": volume() } });
  expect(parseSavedVolumes(index)).toEqual([{ name: "shop/db", location: "/read", time: "1970-01-01T00:00:02.000Z" }]);
  expect(parseSavedVolumes("null")).toEqual([]);
});

test("WireGuard paths name their relay and list faults first", () => {
  const peer = { node: "b", relay: "c", endpoint: null, lastHandshake: null, mtu: 1420, problem: null };
  const peers = ["direct", "relayed", "plain", "down"].map((path) => ({ ...peer, path }));
  expect(tunnelRows(peers).map(({ label }) => label)).toEqual(["Down", "Plain text", "Direct", "Relayed by c"]);
  expect(tunnelRows([{ ...peer, path: "direct", problem: "shared address" }])[0]?.health).toBe("degraded");
});
