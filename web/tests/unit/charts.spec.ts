// The layout of usage histories for the charts.
import { expect, test } from "@playwright/test";
import { chartsOf, ticksOf, type Unit } from "../../src/charts/series";

const at = (seconds: number): string => new Date(seconds * 1000).toISOString();
const reading = (mean: number, peak = mean) => ({ mean, peak });

test("a missing point is a gap, not zero", () => {
  const points = [
    { time: at(0), cpuCores: reading(1) },
    { time: at(60), cpuCores: reading(0) },
  ];
  expect(chartsOf({ stepSeconds: 30, points })).toMatchObject([
    { title: "CPU", times: [0, 30, 60], lines: [{ values: [1, null, 0] }] },
  ]);
});

test("hourly points have a line for the peak", () => {
  const [chart] = chartsOf({ stepSeconds: 3600, points: [{ time: at(0), memoryBytes: reading(1, 5) }] });
  expect(chart?.lines).toMatchObject([
    { label: "Mean", values: [1] },
    { label: "Peak", values: [5] },
  ]);
});

test("traffic has a chart only if there is any", () => {
  const titles = (rate: number): string[] =>
    chartsOf({ ingress: { points: [{ time: at(0), requestsPerSecond: reading(rate) }] } }).map(({ title }) => title);
  expect(titles(0)).toEqual([]);
  expect(titles(2)).toEqual(["Ingress requests"]);
});

test("ticks are round and cover the peak", () => {
  const cases: [number, Unit, number[]][] = [
    [0, "count", [0, 1]],
    [3, "count", [0, 1, 2, 3, 4]],
    [0.25, "cores", [0, 0.1, 0.2, 0.3]],
    [3000, "bytes", [0, 1024, 2048, 3072, 4096]],
  ];
  for (const [peak, unit, ticks] of cases) expect(ticksOf(peak, unit)).toEqual(ticks);
});
