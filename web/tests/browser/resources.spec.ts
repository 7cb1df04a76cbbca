// Lists and object pages of any kind.
import { readFile } from "node:fs/promises";
import { expect, expectAccessible, test } from "../support/fixtures";

const HOSTILE = `<img src=x onerror="document.title='attacked'"><script>document.title='attacked'</script>`;
const configMap = (name: string, labels = {}) => ({ apiVersion: "v1", kind: "ConfigMap", metadata: { name, labels } });

test("a custom kind appears, stays live and shows hostile text as text", async ({ page, cluster, namespace }) => {
  const group = `${namespace}.example.com`;
  const version = {
    name: "v1",
    served: true,
    storage: true,
    schema: { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } },
    additionalPrinterColumns: [{ name: "Colour", type: "string", jsonPath: ".spec.colour" }],
  };
  const widget = (colour: string) => ({
    apiVersion: `${group}/v1`,
    kind: "Widget",
    metadata: { name: "first", annotations: { note: HOSTILE } },
    spec: { colour, parts: [{ secretName: "key" }] },
    status: { conditions: [{ type: "Ready", status: "False", message: HOSTILE }] },
  });
  await page.goto(`/ui/resources?namespace=${namespace}`);
  await expect(page.getByRole("region", { name: "Workloads" })).toBeVisible();
  await cluster.apply(namespace, {
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: `widgets.${group}` },
    spec: { group, scope: "Namespaced", names: { plural: "widgets", kind: "Widget" }, versions: [version] },
  });
  await page.getByRole("region", { name: group }).getByRole("link", { name: "Widgets" }).click();
  await expect(page.getByText(`No Widgets in ${namespace}`)).toBeVisible();
  await cluster.apply(namespace, widget("blue"));
  await expect(page.getByRole("cell", { name: "blue" })).toBeVisible();
  await cluster.apply(namespace, widget(HOSTILE));
  await expect(page.getByRole("cell", { name: HOSTILE })).toBeVisible();

  await page.getByRole("link", { name: "first" }).click();
  for (const name of ["Spec", "Conditions", "Metadata"])
    await expect(page.getByRole("region", { name })).toContainText(HOSTILE);
  await expect(page.getByRole("link", { name: "key", exact: true })).toHaveAttribute(
    "href",
    new RegExp(`/secrets/${namespace}/key`),
  );
  await expect(page.locator("main img, main script")).toHaveCount(0);
  await expectAccessible(page);

  await cluster.kubectl(["delete", `widgets.${group}`, "first", "-n", namespace]);
  await expect(page.getByText("This Widget was deleted")).toBeVisible();
  await cluster.kubectl(["delete", "crd", `widgets.${group}`]);
  await expect(page.getByText("The cluster does not serve this resource")).toBeVisible();
});

test("a long list is sorted, filtered and used by keyboard", async ({ page, cluster, namespace }) => {
  const items = Array.from({ length: 80 }, (_, index) =>
    configMap(`item-${index}`, { parity: index % 2 ? "odd" : "even" }),
  );
  await cluster.kubectl(
    ["create", "--validate=false", "-n", namespace, "-f", "-"],
    JSON.stringify({ apiVersion: "v1", kind: "List", items }),
  );
  await page.goto(`/ui/resources/cm?namespace=${namespace}&filter=item`);
  const rowLinks = page.getByRole("table").getByRole("link");
  const focused = page.locator(":focus");
  await expect(rowLinks.nth(2)).toHaveText("item-2");
  await expect(page).toHaveURL(/\/resources\/configmaps\?/);
  expect(await rowLinks.count()).toBeLessThan(items.length);
  await page.getByRole("searchbox").press("ArrowDown");
  await page.keyboard.press("End");
  await expect(focused).toHaveText("item-79");
  await expect(focused).toBeInViewport();

  await page.getByRole("searchbox").fill("parity=even");
  await page.getByRole("button", { name: "Name", exact: true }).click();
  await page.reload();
  await expect(page.getByText(/^40 of \d+ ConfigMaps$/)).toBeVisible();
  await page.getByRole("searchbox").press("ArrowDown");
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("heading", { name: "item-76" })).toBeVisible();
});

test("delete spares an object that has replaced the one in the dialog", async ({ page, cluster, namespace }) => {
  await cluster.apply(namespace, configMap("settings"));
  await page.goto(`/ui/resources/configmaps/${namespace}/settings?namespace=${namespace}`);
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Delete" }).click();
  // The page must not learn of the replacement before the request is sent.
  await page.route(
    "**/configmaps/settings",
    async (route) => {
      await cluster.kubectl(
        ["replace", "--force", "--validate=false", "-n", namespace, "-f", "-"],
        JSON.stringify(configMap("settings", { copy: "second" })),
      );
      await route.continue();
    },
    { times: 1 },
  );
  const response = page.waitForResponse((each) => each.request().method() === "DELETE");
  await dialog.getByRole("button", { name: "Delete" }).click();
  expect((await response).status()).toBe(409);

  await page.reload();
  await expect(page.getByText("copy=second")).toBeVisible();
  await page.getByRole("button", { name: "Delete" }).click();
  await dialog.getByRole("button", { name: "Delete" }).click();
  await expect(page.getByRole("heading", { name: "ConfigMaps" })).toBeVisible();
  expect(await cluster.kubectl(["get", "configmaps", "-n", namespace, "-o", "name"])).not.toContain("settings");
});

test("a Secret stays hidden until it is revealed", async ({ page, cluster, namespace }) => {
  const value = "correct-horse-battery";
  const metadata = { name: "login", annotations: { "example.com/original": value } };
  await cluster.apply(namespace, { apiVersion: "v1", kind: "Secret", metadata, stringData: { password: value } });
  const expectHidden = async (): Promise<void> => {
    for (const text of [value, btoa(value)]) expect(await page.content()).not.toContain(text);
  };
  await page.goto(`/ui/resources/secrets?namespace=${namespace}&wide=1`);
  await expect(page.getByRole("link", { name: "login" })).toBeVisible();
  await expectHidden();
  await page.getByRole("link", { name: "login" }).click();
  await expect(page.getByRole("button", { name: "Reveal password" })).toBeVisible();
  await expectHidden();
  await page.getByRole("button", { name: "Reveal password" }).click();
  await expect(page.getByText(value)).toBeVisible();
  await page.getByRole("button", { name: "Hide password" }).click();
  await expectHidden();
  const download = page.waitForEvent("download");
  await page.getByRole("button", { name: "Download password" }).click();
  expect(await readFile(await (await download).path(), "utf8")).toBe(value);
});
