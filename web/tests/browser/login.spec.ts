// Log-in and log-out through `shoal dashboard`.
import { existsSync } from "node:fs";
import { readFile, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { SECRET_KEY, startDashboard } from "../support/dashboard";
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

  // The cookie alone is not a session. With a copy of the page secret too, this browser is like another tab.
  const other = await anonymousPage();
  await other.context().addCookies(cookies);
  await other.goto(`${dashboard.origin}/ui/`);
  await expectLoggedOut(other);
  const secret = await page.evaluate((key) => localStorage.getItem(key) ?? "", SECRET_KEY);
  await other.evaluate(({ key, secret }) => localStorage.setItem(key, secret), { key: SECRET_KEY, secret });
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

test("a used link revokes its session if another browser opens it", async ({ dashboard, anonymousPage }) => {
  const link = await dashboard.nextLink();
  const page = await anonymousPage();
  await page.goto(link);
  await expectLoggedIn(page, ADMINISTRATOR);
  const tab = await page.context().newPage();
  await tab.goto(link);
  await expectLoggedIn(tab, ADMINISTRATOR);

  const other = await anonymousPage();
  await other.goto(link);
  await expect(other.getByText("already used")).toBeVisible();
  await expectLoggedOut(other);
  await expectLoggedOut(page);
});

test("revoking the certificate ends an open page", async ({ cluster, pageAs }) => {
  const page = await pageAs("leaver", "view");
  await page.goto("/ui/");
  await expectLoggedIn(page, "leaver");
  await cluster.shoal(["user", "revoke", "leaver"]);
  await expectLoggedOut(page);
  await expect(page.getByText("rejects the kubeconfig")).toBeVisible();
});

test("the command passes its link to $BROWSER in a private file", async ({ cluster, anonymousPage }) => {
  const browser = join(cluster.directory, "browser");
  await writeFile(browser, '#!/bin/sh\necho "$1" >"$0.link"\n', { mode: 0o755 });
  const dashboard = await startDashboard(cluster, ["-n", "shop"], browser);
  try {
    const link = await dashboard.nextLink();
    expect(link).toMatch(/^http:\/\/127\.0\.0\.1:\d+\/ui\/\?namespace=shop#code=[\w-]{32}$/);
    const readArgument = async (): Promise<string> =>
      (await readFile(`${browser}.link`, "utf8").catch(() => "")).trim();
    await expect.poll(readArgument).toMatch(/\.html$/);
    const file = await readArgument();
    expect(file).not.toContain(link.slice(-32));
    expect((await stat(file)).mode & 0o777).toBe(0o600);
    const page = await anonymousPage();
    await page.goto(pathToFileURL(file).href, { waitUntil: "commit" });
    await expectLoggedIn(page, ADMINISTRATOR);
    await expect.poll(() => existsSync(file)).toBe(false);
  } finally {
    await dashboard.stop();
  }
});

test("the command starts no browser as root if the user who ran sudo is unknown", async ({
  cluster,
  anonymousPage,
}) => {
  const browser = join(cluster.directory, "root-browser");
  await writeFile(browser, '#!/bin/sh\ntouch "$0.started"\n', { mode: 0o755 });
  const dashboard = await startDashboard(cluster, [], browser, "54321");
  try {
    await expect.poll(dashboard.messages).toContain("failed to look up user 54321");
    const page = await anonymousPage();
    await page.goto(await dashboard.nextLink());
    await expectLoggedIn(page, ADMINISTRATOR);
    expect(existsSync(`${browser}.started`)).toBe(false);
  } finally {
    await dashboard.stop();
  }
});
