// The YAML editor against a real cluster: deploying, and every way in which an edit could lose data.
import type { Locator, Page } from "@playwright/test";
import { expect, expectAccessible, test } from "../support/fixtures";

const HOSTILE = "<img src=x onerror=alert(1)>";

const editor = (page: Page): Locator => page.getByRole("textbox", { name: "YAML" });
const button = (page: Page, name: string): Locator => page.getByRole("button", { name, exact: true });

async function replaceLine(page: Page, text: string, replacement: string): Promise<void> {
  await editor(page).locator(".cm-line", { hasText: text }).first().click();
  await page.keyboard.press("End");
  await page.keyboard.press("Shift+Home");
  await page.keyboard.insertText(replacement);
}

async function edit(page: Page, resource: string, namespace: string, name: string): Promise<void> {
  await page.goto(`/ui/resources/${resource}/${namespace}/${name}?tab=yaml`);
  await button(page, "Edit").click();
  await expect(button(page, "Review changes")).toBeVisible();
}

test("the editor deploys after it shows the plan", async ({ page, cluster, namespace }) => {
  await page.goto(`/ui/create?namespace=${namespace}`);
  await editor(page).fill(`apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {page: "${HOSTILE}"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: shoal.local/toolbox, command: [http-echo]}]
  replcas: 2`);
  await button(page, "Review changes").click();
  const dialog = page.getByRole("dialog");
  await expect(dialog.getByRole("alert")).toContainText("replcas");
  await button(page, "Back to the editor").click();

  await replaceLine(page, "replcas", "");
  await page.keyboard.type("repli");
  await page.getByRole("option", { name: /^replicas/ }).click();
  await page.keyboard.type("2");
  await page.keyboard.press("Control+s");
  await expect(dialog.getByRole("region", { name: "Effect on pods" })).toContainText("2 created");
  await button(page, "Show diff").first().click();
  await expect(dialog).toContainText(HOSTILE);
  await expectAccessible(page);
  expect(await cluster.kubectl(["get", "deployments", "-n", namespace, "-o", "name"])).toBe("");

  await button(page, "Apply").click();
  await dialog.getByRole("link", { name: `Deployment ${namespace}/web` }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("web");
  await cluster.kubectl(["rollout", "status", "deployment/web", "-n", namespace, "--timeout=90s"]);
});

test("an edit survives navigation and keeps concurrent changes", async ({ page, cluster, namespace }) => {
  const kubectl = (...args: string[]): Promise<string> => cluster.kubectl([...args, "-n", namespace]);
  const patch = (data: object) => kubectl("patch", "configmap", "app", "-p", JSON.stringify({ data }));
  const data = { contested: "old", removed: "old", flag: "no", mode: "0644", script: "a\r\n b \n\n" };
  await cluster.apply(namespace, { apiVersion: "v1", kind: "ConfigMap", metadata: { name: "app" }, data });
  await edit(page, "configmaps", namespace, "app");
  await replaceLine(page, "contested: old", "contested: mine");
  await replaceLine(page, "removed: old", "# removed");
  await page.getByRole("tab", { name: "Events" }).click();
  await page.getByRole("tab", { name: "YAML" }).click();
  await expect(editor(page)).toContainText("contested: mine");
  page.once("dialog", (prompt) => void prompt.dismiss());
  await Promise.all([page.waitForEvent("dialog"), page.close({ runBeforeUnload: true })]);

  await patch({ early: "theirs" });
  await button(page, "Review changes").click();
  await expect(button(page, "Apply")).toBeEnabled();
  await patch({ contested: "theirs" });
  await button(page, "Apply").click();
  await expect(page.getByRole("dialog")).toContainText("data.contested");
  await expect(button(page, "Apply")).toBeDisabled();
  expect(await kubectl("get", "configmap", "app", "-o", "jsonpath={.data.contested}")).toBe("theirs");

  await page.getByLabel("Overwrite the conflicting fields").check();
  await patch({ late: "theirs" });
  await button(page, "Apply").click();
  await expect(button(page, "Edit")).toBeVisible();
  const stored: unknown = JSON.parse(await kubectl("get", "configmap", "app", "-o", "jsonpath={.data}"));
  expect(stored).toEqual({ ...data, contested: "mine", removed: undefined, early: "theirs", late: "theirs" });
});

test("an edit is never applied to a new object of the same name", async ({ page, cluster, namespace }) => {
  const object = { apiVersion: "v1", kind: "ConfigMap", metadata: { name: "replaced" }, data: { key: "old" } };
  await cluster.apply(namespace, object);
  await edit(page, "configmaps", namespace, "replaced");
  await replaceLine(page, "key: old", "key: mine");
  await cluster.kubectl(["delete", "configmap", "replaced", "-n", namespace]);
  await cluster.apply(namespace, object);
  await expect(async () => {
    await button(page, "Review changes").click();
    await expect(page.getByRole("alert")).toContainText("deleted and created again", { timeout: 5000 });
  }).toPass();
  await page.getByRole("link", { name: "Create", exact: true }).click();
  await page.getByRole("link", { name: `ConfigMap ${namespace}/replaced` }).click();
  await expect(editor(page)).toContainText("key: mine");
});

test("a Secret can be edited while its values are hidden", async ({ page, cluster, namespace }) => {
  const data = { kept: btoa("first secret"), rotated: btoa("second secret") };
  await cluster.apply(namespace, { apiVersion: "v1", kind: "Secret", metadata: { name: "login" }, data });
  await edit(page, "secrets", namespace, "login");
  await replaceLine(page, "rotated: (hidden)", `rotated: ${btoa("new")}`);
  await button(page, "Review changes").click();
  await expect(page.getByRole("dialog")).toContainText("rotated: (hidden, changed)");
  for (const value of Object.values(data)) expect(await page.content()).not.toContain(value);
  await button(page, "Apply").click();
  await button(page, "Edit").waitFor();
  await button(page, "Show values").click();
  await expect(editor(page)).toContainText(`rotated: ${btoa("new")}`);
  await expect(editor(page)).toContainText(`kept: ${data.kept}`);
});

test("a new CRD and its object keep 64-bit integers through an edit", async ({ page, cluster, namespace }) => {
  const group = `${namespace}.example.test`;
  await page.goto(`/ui/create?namespace=${namespace}`);
  await editor(page).fill(`apiVersion: ${group}/v1
kind: Counter
metadata: {name: big}
spec: {count: 9007199254740993, enabled: yes, step: 1}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: counters.${group}}
spec:
  group: ${group}
  scope: Namespaced
  names: {kind: Counter, plural: counters}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}`);
  await button(page, "Review changes").click();
  await button(page, "Apply").click();
  await button(page, "Done").click();

  await edit(page, `counters.${group}`, namespace, "big");
  await replaceLine(page, "step: 1", "step: 010");
  await button(page, "Review changes").click();
  await button(page, "Apply").click();
  await button(page, "Edit").waitFor();
  await expect(editor(page)).toContainText("count: 9007199254740993");
  const stored = await cluster.kubectl(["get", "--raw", `/apis/${group}/v1/namespaces/${namespace}/counters/big`]);
  expect(stored).toContain('{"count":9007199254740993,"enabled":true,"step":8}');
  await cluster.kubectl(["delete", "crd", `counters.${group}`, "--wait=false"]);
});

test("an apply takes a field from another manager only with consent", async ({ page, cluster, namespace }) => {
  await cluster.kubectl(["create", "configmap", "app", "-n", namespace, "--from-literal=a=1", "--from-literal=b=1"]);
  await page.goto(`/ui/create?namespace=${namespace}`);
  await editor(page).fill("{apiVersion: v1, kind: ConfigMap, metadata: {name: app}, data: {a: mine}}");
  await button(page, "Review changes").click();
  await expect(page.getByRole("dialog")).toContainText('data.a: set by "kubectl-create"');
  await expect(button(page, "Apply")).toBeDisabled();
  await page.getByLabel("Overwrite the conflicting fields").check();
  await button(page, "Apply").click();
  await button(page, "Done").waitFor();
  const stored = await cluster.kubectl(["get", "configmap", "app", "-n", namespace, "-o", "jsonpath={.data}"]);
  expect(JSON.parse(stored)).toEqual({ a: "mine", b: "1" });
});
