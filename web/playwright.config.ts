// Two projects: "unit" tests pure functions without a browser, and "browser" drives Chromium against a real cluster.
// Run the browser tests through tests/support/cluster, which starts the cluster.
import { defineConfig } from "@playwright/test";
import { launchOptions } from "./tests/support/chromium";

export default defineConfig({
  // The tests share one cluster, and some drain or kill a node.
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  // The timeouts only end a test that hangs. They must hold on a loaded machine.
  timeout: 180_000,
  expect: { timeout: 45_000 },
  projects: [
    { name: "unit", testDir: "tests/unit", outputDir: "test-results/unit" },
    {
      name: "browser",
      testDir: "tests/browser",
      outputDir: "test-results/browser",
      use: {
        launchOptions,
        viewport: { width: 1360, height: 860 },
        actionTimeout: 45_000,
        screenshot: "only-on-failure",
      },
    },
  ],
});
