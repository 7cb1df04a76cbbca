// A real `shoal dashboard` process.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { env } from "node:process";
import { createInterface } from "node:readline";
import type { BrowserContext } from "@playwright/test";
import type { Cluster } from "./nodes";

/** The key of the page secret in `localStorage`. */
export const SECRET_KEY = "shoal.proxy-secret";

export interface Dashboard {
  /** Such as `http://127.0.0.1:40123`. */
  origin: string;
  /** Returns the next printed link. The command prints one at the start and one after each log-in. */
  nextLink: () => Promise<string>;
  /** Gives a browser context its cookie and its page secret, without loading a page. */
  logIn: (context: BrowserContext) => Promise<void>;
  /** The standard error so far. */
  messages: () => string;
  stop: () => Promise<void>;
}

const secrets = new WeakMap<BrowserContext, string>();

/** The header that a request of the test itself needs beside the cookie, after `logIn`. */
export function secretHeader(context: BrowserContext): { "X-Shoal-Dashboard": string } {
  const secret = secrets.get(context);
  if (!secret) throw new Error("The context has not logged in.");
  return { "X-Shoal-Dashboard": secret };
}

/** Starts the command as the administrator, unless `args` name another kubeconfig. It opens `browser`, if given. */
export async function startDashboard(
  cluster: Cluster,
  args: string[] = [],
  browser?: string,
  sudoUid = "",
): Promise<Dashboard> {
  const flags = ["--port=0", "--server", cluster.server(), ...(browser ? [] : ["--no-open"]), ...args];
  const child = spawn(cluster.binary, ["dashboard", ...flags], {
    env: { ...env, BROWSER: browser, SUDO_UID: sudoUid },
  });
  const closed = once(child, "close");
  let messages = "";
  child.stderr.on("data", (chunk: Buffer) => (messages += chunk.toString()));
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  const readLink = async (): Promise<string> => {
    const line = await lines.next();
    if (!line.done) return line.value;
    await closed;
    throw new Error(`shoal dashboard has exited: ${messages}`);
  };
  const unread = [await readLink()];
  const { origin } = new URL(unread.join());
  const nextLink = async (): Promise<string> => unread.pop() ?? readLink();
  return {
    origin,
    nextLink,
    messages: () => messages,
    async logIn(context) {
      const code = new URL(await nextLink()).hash.replace("#code=", "");
      const headers = { Origin: origin, "X-Shoal-Dashboard": "1" };
      const options = { headers, data: { code }, failOnStatusCode: true };
      const response = await context.request.post(`${origin}/ui/auth/session`, options);
      const secret = response.headers()["x-shoal-dashboard"] ?? "";
      secrets.set(context, secret);
      await context.addInitScript(
        ({ origin, secret, key }) => {
          // The secret of a later log-in must survive a reload.
          if (location.origin === origin && !localStorage.getItem(key)) localStorage.setItem(key, secret);
        },
        { origin, secret, key: SECRET_KEY },
      );
    },
    async stop() {
      child.kill();
      await closed;
    },
  };
}
