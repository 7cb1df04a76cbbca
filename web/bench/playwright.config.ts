// The dashboard's benchmarks. They use the cluster and the fixtures of the browser tests:
//   SHOAL=$PWD/target/release/shoal scripts/web run bench
import { defineConfig } from "@playwright/test";
import { launchOptions } from "../tests/support/chromium";

export default defineConfig({
  testMatch: "*.bench.ts",
  outputDir: "../test-results/bench",
  workers: 1,
  reporter: "list",
  timeout: 900_000,
  expect: { timeout: 300_000 },
  use: { launchOptions, viewport: { width: 1360, height: 860 }, actionTimeout: 120_000, screenshot: "only-on-failure" },
});
