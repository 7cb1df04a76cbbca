// A node dies while it serves the dashboard: the page continues through another node and shows the pods moving.
import { secretHeader } from "../support/dashboard";
import { expect, expectAccessible, test } from "../support/fixtures";

test("the page survives the death of its node and shows the pods moving", async ({ page, cluster, namespace }) => {
  await page.goto("/ui/cluster");
  const session = await page.request.get("/ui/auth/session", { headers: secretHeader(page.context()) });
  const { node: victim } = (await session.json()) as { node: string };
  const labels = { app: "web" };
  const preference = { matchExpressions: [{ key: "kubernetes.io/hostname", operator: "In", values: [victim] }] };
  const spec = {
    terminationGracePeriodSeconds: 1,
    affinity: { nodeAffinity: { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, preference }] } },
    tolerations: [
      { key: "node.kubernetes.io/unreachable", operator: "Exists", effect: "NoExecute", tolerationSeconds: 1 },
    ],
    containers: [{ name: "web", image: "shoal.local/toolbox", command: ["http-echo"] }],
  };
  await cluster.apply(namespace, {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "web" },
    spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec } },
  });
  const card = page.getByRole("article", { name: `Node ${victim}` });
  await expect(card.locator(`[title^="${namespace}/web"][title$="Running"]`)).toBeVisible();
  await expect(page.getByText(`as seen by ${victim}`)).toBeVisible();

  await cluster.killNode(victim);
  const survivor = `(${cluster.nodes.filter((node) => node !== victim).join("|")})`;
  await expect(page.getByText(new RegExp(`as seen by ${survivor}`))).toBeVisible();
  await expect(card).toContainText("Dead");
  const move = page.getByRole("table", { name: "Pod moves" }).getByRole("row", { name: `${namespace}/web` });
  await expect(move).toContainText(new RegExp(`${victim}\\s+${survivor}.*Running`));
  await expect(page.getByText("Tolerates 0 failures")).toBeVisible();
  await expect(page.getByRole("article").filter({ hasText: "Leader" })).toHaveAccessibleName(new RegExp(survivor));
  await expectAccessible(page);

  await cluster.startNode(victim);
  await expect(card).toContainText("Ready");
});
