// An object's history, undo, restore and purge.
import { expect, expectAccessible, test } from "../support/fixtures";

const HOSTILE = `<img src=x onerror=alert(1)>`;

test("a change is undone, and a deleted object is restored and purged", async ({ page, cluster, namespace }) => {
  const kubectl = (...args: string[]) => cluster.kubectl([...args, "-n", namespace]);
  const mode = () => kubectl("get", "configmap", "settings", "--ignore-not-found", "-o=jsonpath={.data.mode}");
  const dialog = page.getByRole("dialog");
  await kubectl("create", "configmap", "settings", "--from-literal=mode=safe");
  await kubectl("patch", "configmap", "settings", "-p", JSON.stringify({ data: { mode: HOSTILE } }));

  await page.goto(`/ui/resources/configmaps/${namespace}/settings?namespace=${namespace}&tab=changes`);
  const change = page.getByRole("listitem").filter({ hasText: "Changed by" });
  await expect(change).toContainText("with kubectl-patch");
  await expect(change.locator("[data-change=added]")).toContainText(HOSTILE);
  await expect(page.locator("main img")).toHaveCount(0);
  await change.getByRole("button", { name: "Undo" }).click();
  await expect(dialog.locator("[data-change=added]")).toContainText("safe");
  await expectAccessible(page);
  expect(await mode(), "the preview changes nothing").toBe(HOSTILE);
  await dialog.getByRole("button", { name: "Undo" }).click();
  await expect(page.getByText(/Undo of revision \d+/)).toBeVisible();
  expect(await mode()).toBe("safe");

  await kubectl("delete", "configmap", "settings");
  await page.getByRole("link", { name: "Recently deleted" }).click();
  const rows = page.getByRole("row", { name: /settings/ });
  await rows.getByRole("button", { name: "Restore" }).click();
  await expect(dialog.getByText("Will be restored")).toBeVisible();
  await dialog.getByRole("button", { name: "Restore" }).click();
  await expect.poll(mode).toBe("safe");
  await expect(dialog).toHaveCount(0);

  // The purge of a second object with that name leaves the first one restorable.
  await kubectl("delete", "configmap", "settings");
  await kubectl("create", "configmap", "settings", "--from-literal=mode=other");
  await kubectl("delete", "configmap", "settings");
  await page.reload();
  await rows.first().getByRole("button", { name: "Purge" }).click();
  await dialog.getByLabel("Type settings to confirm").fill("settings");
  await dialog.getByRole("button", { name: "Purge" }).click();
  await expect(dialog).toHaveCount(0);
  await cluster.shoal(["undo", "configmap/settings", "-n", namespace]);
  expect(await mode()).toBe("safe");
});
