// The checks with which the loopback proxy of `shoal dashboard` protects the kubeconfig's credentials.
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { secretHeader } from "../support/dashboard";
import { expect, test } from "../support/fixtures";
import { canOpenWebSocket } from "../support/session";

const MARKER = { "X-Shoal-Dashboard": "1" };
const NAMESPACES = "/ui/api/api/v1/namespaces";

test("the proxy requires both secrets, a loopback Host and its Origin", async ({ context, request, dashboard }) => {
  const cookie = (await context.cookies()).map(({ name, value }) => `${name}=${value}`).join("; ");
  const valid = { ...secretHeader(context), Cookie: cookie };
  const cases: [string, string, Record<string, string>, number][] = [
    ["GET", NAMESPACES, valid, 200],
    ["GET", NAMESPACES, secretHeader(context), 401],
    ["GET", NAMESPACES, { ...MARKER, Cookie: cookie }, 401],
    ["GET", "/ui/auth/session", { ...MARKER, Cookie: cookie }, 401],
    ["POST", "/ui/auth/session", { ...MARKER, Cookie: cookie, Origin: dashboard.origin }, 401],
    ["GET", NAMESPACES, { ...valid, Cookie: `${cookie}x` }, 401],
    ["GET", NAMESPACES, { Cookie: cookie }, 403],
    ["GET", NAMESPACES, { ...valid, Host: "other.test" }, 403],
    ["GET", NAMESPACES, { ...valid, "Impersonate-User": "nobody" }, 200],
    ["GET", "/api/v1/namespaces", valid, 404],
    ["GET", `${NAMESPACES}/default/services/none/proxy/`, valid, 403],
    ["DELETE", `${NAMESPACES}/none`, valid, 403],
    ["DELETE", `${NAMESPACES}/none`, { ...valid, Origin: "http://127.0.0.1:8001" }, 403],
    ["DELETE", `${NAMESPACES}/none`, { ...valid, Origin: dashboard.origin }, 404],
    ["POST", "/ui/auth/session", { ...MARKER, Origin: dashboard.origin }, 401],
  ];
  for (const [method, path, headers, status] of cases) {
    const response = await request.fetch(path, { method, headers });
    expect.soft(response.status(), `${method} ${path} ${Object.keys(headers).join()}`).toBe(status);
  }
  const index = await request.get("/ui/applications");
  expect(index.headers()["content-security-policy"]).toContain("script-src 'self'");
});

test("a page on another local port cannot use the cookie", async ({ page, dashboard, cluster, namespace }) => {
  // This is the origin of a pod's page behind `kubectl proxy` or `kubectl port-forward`.
  const server = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<p>pod</p>"));
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
    const create = (): Promise<string[]> =>
      page.evaluate(
        async ({ url, marker }) => {
          const body = JSON.stringify({ metadata: { name: "created" } });
          const options = { method: "POST", credentials: "include", body } as const;
          const simple = await fetch(url, { ...options, mode: "no-cors" }).catch(() => undefined);
          const headers = { ...marker, "Content-Type": "application/json" };
          const marked = await fetch(url, { ...options, headers }).catch(() => undefined);
          return [simple, marked].map((response) => (response?.ok ? "accepted" : "rejected"));
        },
        { url: `${dashboard.origin}${NAMESPACES}/${namespace}/configmaps`, marker: secretHeader(page.context()) },
      );
    const stream = `${dashboard.origin.replace("http", "ws")}/ui/stream`;
    const protocols = [`shoal-secret.${secretHeader(page.context())["X-Shoal-Dashboard"]}`];
    expect(await create()).toEqual(["rejected", "rejected"]);
    expect(await canOpenWebSocket(page, stream, protocols)).toBe(false);
    expect(await cluster.kubectl(["get", "configmaps", "-n", namespace])).not.toContain("created");

    await page.goto("/ui/");
    expect(await create()).toEqual(["rejected", "accepted"]);
    expect(await canOpenWebSocket(page, stream)).toBe(false);
    expect(await canOpenWebSocket(page, stream, protocols)).toBe(true);
  } finally {
    server.close();
    server.closeAllConnections();
  }
});

test("the proxy of a user with one namespace fails over without a quorum", async ({ cluster, pageAs, namespace }) => {
  const context = (await pageAs("failover", "view", namespace)).context();
  const options = { headers: secretHeader(context), timeout: 0 };
  const servingNode = async (): Promise<string> =>
    ((await (await context.request.get("/ui/auth/session", options)).json()) as { node: string }).node;
  expect(await servingNode()).toBe("n1");
  try {
    await Promise.all([cluster.killNode("n1"), cluster.killNode("n2")]);
    await expect.poll(servingNode).toBe("n3");
  } finally {
    await Promise.all([cluster.startNode("n1"), cluster.startNode("n2")]);
  }
});
