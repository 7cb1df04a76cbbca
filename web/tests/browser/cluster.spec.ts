// The cluster page against a real cluster: drain, trace, actors, join tokens and backups.
import { join } from "node:path";
import { type Cluster, expect, expectAccessible, test } from "../support/fixtures";

const HOSTILE = "<img src=x onerror=alert(1)>";
const labels = { app: "web" };

/** Runs one pod, on n3 if that node is schedulable. */
async function deployWeb(cluster: Cluster, namespace: string, ...others: object[]): Promise<void> {
  const preference = { matchExpressions: [{ key: "kubernetes.io/hostname", operator: "In", values: ["n3"] }] };
  const spec = {
    terminationGracePeriodSeconds: 1,
    affinity: { nodeAffinity: { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, preference }] } },
    containers: [{ name: "web", image: "shoal.local/toolbox", command: ["http-echo"] }],
    volumes: [{ name: "cache", emptyDir: {} }],
  };
  const template = { metadata: { labels }, spec };
  const web = { metadata: { name: "web" }, spec: { selector: { matchLabels: labels }, template } };
  await cluster.apply(namespace, { apiVersion: "apps/v1", kind: "Deployment", ...web }, ...others);
  await cluster.kubectl(["rollout", "status", "deployment/web", "-n", namespace]);
}

test("a drain by eviction respects a disruption budget and moves the pod", async ({ pageAs, cluster, namespace }) => {
  const page = await pageAs("operator", "cluster-admin");
  const spec = { minAvailable: 1, selector: { matchLabels: labels } };
  await deployWeb(cluster, namespace, {
    apiVersion: "policy/v1",
    kind: "PodDisruptionBudget",
    metadata: { name: "web" },
    spec,
  });
  try {
    await page.goto("/ui/cluster");
    await page.getByRole("button", { name: "Drain n3" }).click();
    const dialog = page.getByRole("dialog");
    const row = dialog.getByRole("row", { name: `${namespace}/web` });
    await expect(row).toContainText("Loses its emptyDir data");
    await expect(dialog.getByRole("button", { name: "Drain", exact: true })).toBeDisabled();
    for (const consent of await dialog.getByRole("checkbox").all()) await consent.check();
    await dialog.getByRole("button", { name: "Drain", exact: true }).click();
    await expect(row).toContainText(/Blocked.*disruption budget web/);
    await cluster.kubectl(["delete", "pdb", "web", "-n", namespace]);
    await expectAccessible(page);
    await expect(dialog).toContainText("The node is drained");
    await dialog.getByRole("button", { name: "Done" }).click();

    const card = page.getByRole("article", { name: "Node n3" });
    await expect(card).toContainText("Cordoned");
    const move = page.getByRole("table", { name: "Pod moves" }).getByRole("row", { name: `${namespace}/web` });
    await expect(move).toContainText(/n3\s+n[12].*Running/);
    await card.getByRole("button", { name: "Uncordon n3" }).click();
    await expect(card).toContainText("Ready");

    // n1 has committed the writes, so n2 can only know them from n1's change log.
    const path = "/shoal/v1/explain/changes?resource=nodes&name=n3";
    const changes: unknown = JSON.parse(
      await cluster.kubectl(["--server", cluster.server("n2"), "get", "--raw", path]),
    );
    const cordon = {
      manager: "shoal-dashboard",
      fields: [{ path: "spec.unschedulable", before: null, after: "true" }],
    };
    expect(changes).toMatchObject({
      unavailableNodes: [],
      items: expect.arrayContaining([expect.objectContaining(cordon)]),
    });
  } finally {
    await cluster.kubectl(["uncordon", "n3"]);
  }
});

test("an administrator sees disk usage, and drains a node with its volume", async ({ page, cluster, namespace }) => {
  test.slow();
  const kubectl = (...args: string[]) => cluster.kubectl(["-n", namespace, ...args]);
  const nodeOfPod = () => kubectl("get", "pod/db-0", "-o=jsonpath={.spec.nodeName}");
  const volumeMounts = [{ name: "data", mountPath: "/data" }];
  const containers = [{ name: "db", image: "shoal.local/toolbox", command: ["tcp-echo"], volumeMounts }];
  const template = { metadata: { labels }, spec: { containers, terminationGracePeriodSeconds: 1 } };
  const claim = { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "64Mi" } } };
  const volumeClaimTemplates = [{ metadata: { name: "data" }, spec: claim }];
  const spec = { serviceName: "db", selector: { matchLabels: labels }, template, volumeClaimTemplates };
  await cluster.apply(namespace, { apiVersion: "apps/v1", kind: "StatefulSet", metadata: { name: "db" }, spec });
  await kubectl("rollout", "status", "statefulset/db");
  await kubectl("exec", "db-0", "--", "sh", "-c", "echo kept > /data/row");
  const node = await nodeOfPod();

  await page.goto(`/ui/resources/persistentvolumeclaims?namespace=${namespace}`);
  await expect(page.getByRole("row", { name: "data-db-0" })).toContainText(/\d%/);
  await page.getByRole("link", { name: "data-db-0" }).click();
  await expect(page.getByRole("region", { name: "Disk usage" })).toContainText(/B of [\d.]+ MiB/);
  await expect(() => kubectl("get", "--raw", `/apis/metrics.k8s.io/v1/namespaces/${namespace}/pods/db-0`)).toPass();
  await page.goto(`/ui/resources/pods?namespace=${namespace}`);
  await expect(page.getByRole("row", { name: "db-0" })).toContainText(/\d [KM]iB/);
  await page.goto("/ui/cluster");
  await expect(page.getByRole("article", { name: `Node ${node}` })).toContainText(/Disk[\d.]+ .iB of/);
  try {
    await page.getByRole("button", { name: `Drain ${node}` }).click();
    const dialog = page.getByRole("dialog");
    await expect(dialog.getByRole("row", { name: `claim ${namespace}/data-db-0` })).toContainText(
      "Moves with its pods",
    );
    await expectAccessible(page);
    for (const choice of await dialog.getByRole("checkbox").all()) await choice.check();
    await dialog.getByRole("button", { name: "Drain", exact: true }).click();
    await expect(dialog).toContainText("The node is drained", { timeout: 90_000 });
    await expect.poll(() => kubectl("exec", "db-0", "--", "cat", "/data/row").catch(String)).toBe("kept\n");
    expect(await nodeOfPod()).not.toBe(node);
  } finally {
    await cluster.kubectl(["uncordon", node]);
  }
});

test("a user with one namespace traces a packet", async ({ cluster, namespace, pageAs }) => {
  const service = { metadata: { name: "web" }, spec: { selector: labels, ports: [{ port: 80, targetPort: 8080 }] } };
  await deployWeb(cluster, namespace, { apiVersion: "v1", kind: "Service", ...service });
  const page = await pageAs("tracer", "view", namespace);
  await page.goto("/ui/cluster");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Network trace");
  await page.getByRole("button", { name: "web:80" }).click();
  await expect(page.getByText("The connection is allowed")).toBeVisible();
  const stages = page.getByRole("list", { name: "Path of the packet" }).locator("> li");
  await expect(stages).toHaveText([/Source pod/, /DNS.*svc\.cluster\.local/, /Service/, /:8080.*Ingress: no policy/]);

  const deny = { metadata: { name: "deny" }, spec: { podSelector: {}, policyTypes: ["Ingress"] } };
  await cluster.apply(namespace, { apiVersion: "networking.k8s.io/v1", kind: "NetworkPolicy", ...deny });
  await page.getByRole("button", { name: "Trace", exact: true }).click();
  await expect(page.getByRole("alert")).toContainText("A NetworkPolicy drops the packet");
  await expect(stages.last()).toContainText("Ingress: dropped");

  await page.getByLabel("To", { exact: true }).fill(HOSTILE);
  await page.keyboard.press("Enter");
  await expect(stages.last()).toContainText(HOSTILE);
  await expect(page.locator("main img")).toHaveCount(0);
});

test("an administrator sees the actors, creates a join token and downloads a backup", async ({ page, cluster }) => {
  await page.goto("/ui/cluster?tab=control-plane");
  await expect(page.getByRole("table", { name: "Replicas" }).getByRole("row", { name: /\d+ entr/ })).toHaveCount(3);
  await page.getByRole("searchbox", { name: "Filter controllers and tasks" }).fill("store/writer");
  await expect(page.getByRole("row", { name: "store/writer Running 0" })).toHaveCount(3);

  await page.getByRole("button", { name: "Add node" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("button", { name: "Create join command" }).click();
  const command = dialog.locator("code").first();
  await expect(command).toContainText("--join 192.0.2.1:6443,192.0.2.2:6443,192.0.2.3:6443");
  await expect(command).not.toContainText("shoal1.");
  const id = /shoal1\.[^.]+\.([^.]+)/.exec(await dialog.locator("code").last().innerText())?.[1] ?? "no token";
  expect(await cluster.shoal(["token", "list"])).toContain(id);
  await dialog.getByRole("row", { name: id }).getByRole("button", { name: "Revoke" }).click();
  await dialog.getByRole("button", { name: "Confirm revocation" }).click();
  await expect(dialog).not.toContainText(id);
  expect(await cluster.shoal(["token", "list"])).not.toContain(id);
  await page.keyboard.press("Escape");

  await page.getByRole("tab", { name: "Backups" }).click();
  await page.getByRole("button", { name: "Download a backup" }).click();
  const download = page.waitForEvent("download");
  await dialog.getByRole("button", { name: "Download" }).click();
  const file = join(cluster.directory, "downloaded.backup");
  await (await download).saveAs(file);
  // The command verifies the file's checksums, and fails if it is damaged.
  await cluster.shoal(["restore", file, "--dry-run"]);

  const directory = join(cluster.directory, "backups");
  await cluster.shoal(["config", "set", `backup.directory=${directory}`]);
  try {
    await expect(page.getByRole("table", { name: "Backups" })).toContainText(directory);
    await expect(page.getByText("Objects only, no volume data")).toBeVisible();
  } finally {
    await cluster.shoal(["config", "unset", "backup.directory"]);
  }
});
