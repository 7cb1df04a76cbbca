// Log-in and log-out through `shoal dashboard`.
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { startDashboard } from "../support/dashboard";
import { expect, test } from "../support/fixtures";
import { expectLoggedIn, expectLoggedOut } from "../support/session";

const ADMINISTRATOR = "kubernetes-admin";

test("a printed link logs in one browser, and log-out ends all of its tabs", async ({ dashboard, anonymousPage }) => {
  const link = await dashboard.nextLink();
  const page = await anonymousPage();
  await page.goto(link);
  await expectLoggedIn(page, ADMINISTRATOR);
  expect(page.url()).not.toContain("code=");
  const cookies = await page.context().cookies();
  expect(cookies).toMatchObject([{ httpOnly: true, sameSite: "Strict", path: "/ui/" }]);

  const other = await anonymousPage();
  await other.goto(link);
  await expect(other.getByText("already used")).toBeVisible();
  await expectLoggedOut(other);

  // With a copy of the cookie, this browser is like another tab.
  await other.context().addCookies(cookies);
  const socket = other.waitForEvent("websocket");
  await other.reload();
  await (await socket).waitForEvent("framereceived");
  await page.getByRole("button", { name: ADMINISTRATOR }).click();
  await page.getByRole("button", { name: "Log out" }).click();
  await expectLoggedOut(page);
  await expectLoggedOut(other);

  await page.goto(await dashboard.nextLink());
  await expectLoggedIn(page, ADMINISTRATOR);
});

test("revoking the certificate ends an open page", async ({ cluster, pageAs }) => {
  const page = await pageAs("leaver", "view");
  await page.goto("/ui/");
  await expectLoggedIn(page, "leaver");
  await cluster.shoal(["user", "revoke", "leaver"]);
  await expectLoggedOut(page);
  await expect(page.getByText("rejects the kubeconfig")).toBeVisible();
});

test("the command opens its link with $BROWSER", async ({ cluster }) => {
  const browser = join(cluster.directory, "browser");
  await writeFile(browser, '#!/bin/sh\necho "$1" >"$0.link"\n', { mode: 0o755 });
  const dashboard = await startDashboard(cluster, ["-n", "shop"], browser);
  try {
    const link = await dashboard.nextLink();
    expect(link).toMatch(/^http:\/\/127\.0\.0\.1:\d+\/ui\/\?namespace=shop#code=[\w-]{32}$/);
    await expect.poll(() => readFile(`${browser}.link`, "utf8").catch(() => "")).toBe(`${link}\n`);
  } finally {
    await dashboard.stop();
  }
});
