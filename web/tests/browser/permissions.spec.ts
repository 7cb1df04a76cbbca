// Pages and controls follow the user's permissions, and the server enforces them.
import { secretHeader } from "../support/dashboard";
import { expect, test } from "../support/fixtures";

const labels = { app: "web" };
const DEPLOYMENT = {
  apiVersion: "apps/v1",
  kind: "Deployment",
  metadata: { name: "web" },
  spec: {
    replicas: 0,
    selector: { matchLabels: labels },
    template: { metadata: { labels }, spec: { containers: [{ name: "main", image: "shoal.local/toolbox" }] } },
  },
};

test("a read-only user sees a workload and fails to change it", async ({ cluster, namespace, pageAs }) => {
  await cluster.apply(namespace, DEPLOYMENT);
  const page = await pageAs("reader", "view");
  // Controls are also disabled while the permissions are unknown.
  const reviewed = page.waitForResponse((response) => response.request().postData()?.includes(namespace) ?? false);
  await page.goto(`/ui/resources/deployments.apps/${namespace}/web`);
  await (await reviewed).finished();
  await expect(page.getByRole("heading", { name: "web", exact: true })).toBeVisible();
  for (const name of ["Scale", "Restart", "Delete"])
    await expect(page.getByRole("button", { name, exact: true })).toBeDisabled();

  const path = `/ui/api/apis/apps/v1/namespaces/${namespace}/deployments/web`;
  const statuses = await page.evaluate(
    async ({ path, secret }) => {
      const headers = { ...secret, "Content-Type": "application/merge-patch+json" };
      const requests = [{ method: "GET" }, { method: "PATCH", body: '{"spec":{"replicas":1}}' }, { method: "DELETE" }];
      return Promise.all(requests.map(async (request) => (await fetch(path, { ...request, headers })).status));
    },
    { path, secret: secretHeader(page.context()) },
  );
  expect(statuses).toEqual([200, 403, 403]);
  expect(await cluster.kubectl(["get", "deployment/web", "-n", namespace, "-o", "jsonpath={.spec.replicas}"])).toBe(
    "0",
  );

  await page.goto(`/ui/resources/secrets?namespace=${namespace}`);
  await expect(page.getByText(`You do not have permission to list Secrets in ${namespace}`)).toBeVisible();
});

test("a user with one namespace gets working pages", async ({ cluster, namespace, pageAs }) => {
  await cluster.apply(namespace, DEPLOYMENT);
  const page = await pageAs("developer", "edit", namespace);
  const main = page.getByRole("main");
  const expectNoErrors = async (): Promise<void> => {
    await expect(main.locator(".loading")).toHaveCount(0);
    await expect(main.getByRole("alert")).toHaveCount(0);
    await expect(main.getByText(/forbidden|not have permission/i)).toHaveCount(0);
  };
  await page.goto("/ui/");
  await expect(page).toHaveURL(new RegExp(`namespace=${namespace}`));
  await expect(main.getByRole("heading", { name: "Overview" })).toBeVisible();
  await expectNoErrors();

  await page.getByRole("navigation").getByRole("link", { name: "Applications" }).click();
  await expect(main.getByRole("link", { name: "Deployment web", exact: true })).toBeVisible();
  await expectNoErrors();

  await page.goto(`/ui/resources?namespace=${namespace}`);
  await main.getByRole("link", { name: /^Deployments/ }).waitFor();
  await expect(main.getByRole("link", { name: /^Nodes/ })).toHaveCount(0);
  await main.getByRole("link", { name: /^Deployments/ }).click();
  await main.getByRole("link", { name: "web", exact: true }).click();
  await expect(page.getByRole("button", { name: "Scale", exact: true })).toBeEnabled();
  await expectNoErrors();

  await page.getByRole("button", { name: "Delete" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
  await expect(main.getByText(`No Deployments in ${namespace}`)).toBeVisible();
});
