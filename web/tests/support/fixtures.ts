// The fixtures of the browser tests. Every page fails its test on an uncaught error or a CSP violation.
import { randomBytes } from "node:crypto";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { basename, extname, join } from "node:path";
import { env } from "node:process";
import { test as base, expect, type BrowserContext, type BrowserContextOptions, type Page } from "@playwright/test";
import type { AxeResults } from "axe-core";
import { startDashboard, type Dashboard } from "./dashboard";
import { Cluster } from "./nodes";

export { expect };
export type { Cluster, Dashboard };

interface Fixtures {
  /** The administrator's `shoal dashboard`, at which `page` is logged in. */
  dashboard: Dashboard;
  /** A new namespace, which is deleted after the test. */
  namespace: string;
  /** Returns a page of a new user who has a ClusterRole in one namespace, or else in the whole cluster. */
  pageAs: (user: string, clusterRole: string, namespace?: string) => Promise<Page>;
  /** Returns a page without cookies. */
  anonymousPage: (options?: BrowserContextOptions) => Promise<Page>;
}

const uniqueName = (prefix: string): string => `${prefix}-${randomBytes(3).toString("hex")}`;

/** Returns the list that collects the problems of the context's pages. */
async function observe(context: BrowserContext): Promise<string[]> {
  const problems: string[] = [];
  context.on("weberror", (event) => problems.push(event.error().stack ?? event.error().message));
  context.on("console", (message) => {
    if (/Content.Security.Policy/i.test(message.text())) problems.push(message.text());
  });
  if (env.DASHBOARD_BUNDLE) await replaceAssets(context, join(env.DASHBOARD_BUNDLE, "assets"));
  return problems;
}

/** Serves a newer bundle than the binary's, so that trying a change in src/ needs no Rust build. */
async function replaceAssets(context: BrowserContext, directory: string): Promise<void> {
  await context.route("**/ui/assets/*", (route) => {
    const wanted = basename(new URL(route.request().url()).pathname);
    const isEntry = (name: string): boolean => name.startsWith("main-") && extname(name) === extname(wanted);
    const path = join(directory, (isEntry(wanted) && readdirSync(directory).find(isEntry)) || wanted);
    return existsSync(path) ? route.fulfill({ path }) : route.continue();
  });
}

/** Fails if axe-core reports a serious or critical finding on the page as it is now. */
export async function expectAccessible(page: Page): Promise<void> {
  await page.evaluate(readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8"));
  const { violations } = await page.evaluate<AxeResults>("axe.run({ resultTypes: ['violations'] })");
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  expect(serious.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`))).toEqual([]);
}

export const test = base.extend<Fixtures, { cluster: Cluster }>({
  // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern.
  cluster: [({}, use) => use(new Cluster()), { scope: "worker" }],

  dashboard: async ({ cluster }, use) => {
    // A test that has failed may have left a node dead.
    for (const node of cluster.nodes) if (!cluster.isRunning(node)) await cluster.startNode(node);
    const dashboard = await startDashboard(cluster);
    await use(dashboard);
    await dashboard.stop();
  },

  baseURL: ({ dashboard }, use) => use(dashboard.origin),

  context: async ({ context, dashboard }, use) => {
    const problems = await observe(context);
    await dashboard.logIn(context);
    await use(context);
    expect(problems).toEqual([]);
  },

  namespace: async ({ cluster }, use) => {
    const name = uniqueName("test");
    await cluster.kubectl(["create", "namespace", name]);
    // Pods are rejected until the ServiceAccount exists.
    await expect(() => cluster.kubectl(["get", "serviceaccount", "default", "-n", name])).toPass();
    await use(name);
    await cluster.kubectl(["delete", "namespace", name, "--wait=false", "--ignore-not-found"]);
  },

  anonymousPage: async ({ browser }, use) => {
    const opened: { context: BrowserContext; problems: string[] }[] = [];
    await use(async (options) => {
      const context = await browser.newContext(options);
      opened.push({ context, problems: await observe(context) });
      return context.newPage();
    });
    for (const { context } of opened) await context.close();
    expect(opened.flatMap(({ problems }) => problems)).toEqual([]);
  },

  pageAs: async ({ cluster, anonymousPage }, use) => {
    const cleanUps: (() => Promise<unknown>)[] = [];
    await use(async (user, clusterRole, namespace) => {
      const name = uniqueName(user);
      const kubeconfig = join(cluster.directory, `${name}.kubeconfig`);
      const scope = namespace ? ["-n", namespace] : [];
      const binding = [namespace ? "rolebinding" : "clusterrolebinding", name, ...scope];
      await cluster.shoal(["user", "create", user, "--output", kubeconfig]);
      await cluster.kubectl(["create", ...binding, "--clusterrole", clusterRole, "--user", user]);
      cleanUps.push(() => cluster.kubectl(["delete", ...binding, "--ignore-not-found"]));
      const dashboard = await startDashboard(cluster, ["--kubeconfig", kubeconfig, ...scope]);
      cleanUps.push(dashboard.stop);
      const page = await anonymousPage({ baseURL: dashboard.origin });
      await dashboard.logIn(page.context());
      return page;
    });
    for (const cleanUp of cleanUps) await cleanUp();
  },
});
