// How the tests start the system's Chromium. Playwright's own download is not used.
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { env } from "node:process";
import type { LaunchOptions } from "@playwright/test";

/** The host name of the Ingress in the tests. Chromium resolves it to the node n2. */
export const INGRESS_HOST = "dashboard.test";
export const INGRESS_ADDRESS = "192.0.2.2";

const candidates = (env.PATH ?? "").split(delimiter).map((directory) => join(directory, "chromium"));

export const launchOptions: LaunchOptions = {
  executablePath: env.CHROMIUM ?? candidates.find((path) => existsSync(path)) ?? "chromium",
  args: [
    "--disable-gpu",
    "--disable-quic",
    // An animation outlasts a test's next steps, and moves the position that the page has set since.
    "--disable-smooth-scrolling",
    `--host-resolver-rules=MAP ${INGRESS_HOST} ${INGRESS_ADDRESS}`,
  ],
};
