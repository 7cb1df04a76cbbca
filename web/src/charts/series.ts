// Selects the charts for a history, and lays its points out on a common time axis.
import { formatBytes, formatCores } from "../ui/format";
import type { History, Metric, Series } from "./history";

const MAX_POINTS = 500;
/** With more containers, a chart shows only the total. */
const MAX_CONTAINER_LINES = 5;

export type Unit = "cores" | "bytes" | "bytesPerSecond" | "perSecond" | "count";

export interface Marker {
  /** Milliseconds since the epoch. */
  time: number;
  label: string;
}

export interface Line {
  label: string;
  /** One value per time. `null` is a gap: the metric is unknown there. */
  values: (number | null)[];
  style?: "peak" | "error";
}

export interface Chart {
  title: string;
  unit: Unit;
  /** Seconds since the epoch, without gaps. */
  times: number[];
  lines: Line[];
}

export function chartsOf(history: History): Chart[] {
  const { containers = [], ingress, stepSeconds = 30 } = history;
  const times = timesOf([history, ingress], stepSeconds);
  const line = (label: string, series: Series | undefined, metric: Metric, style?: Line["style"]): Line => {
    const statistic = style === "peak" ? "peak" : "mean";
    const byTime = new Map(series?.points?.map((point) => [secondsOf(point.time), point[metric]?.[statistic]]));
    return { label, style, values: times.map((time) => byTime.get(time) ?? null) };
  };
  const usage = (metric: Metric): Line[] => {
    const parts = containers.length > 1 && containers.length <= MAX_CONTAINER_LINES ? containers : [];
    // The peak differs from the mean only in points that cover several readings.
    const peak = stepSeconds > 30 ? [line("Peak", history, metric, "peak")] : [];
    const total = line(parts.length > 0 ? "Total" : peak.length > 0 ? "Mean" : "Used", history, metric);
    return [total, ...peak, ...parts.map((part) => line(part.name, part, metric))];
  };
  const traffic = ingress ?? history;
  const requests = [line("All", traffic, "requestsPerSecond"), line("5xx errors", traffic, "errorsPerSecond", "error")];
  const network = [line("Received", history, "receivedBytesPerSecond"), line("Sent", history, "sentBytesPerSecond")];
  const disk = [line("Read", history, "readBytesPerSecond"), line("Written", history, "writtenBytesPerSecond")];
  const instances = containers.map((container) => line(container.name, container, "instances").values);
  const pods = times.map((_, index) => maximum(instances.map((values) => values[index] ?? null)));
  const charts: [string, Unit, Line[], isShownIfIdle: boolean][] = [
    ["CPU", "cores", usage("cpuCores"), true],
    ["Memory", "bytes", usage("memoryBytes"), true],
    ["Ingress requests", "perSecond", requests, false],
    ["Running pods", "count", history.kind === "WorkloadHistory" ? [{ label: "Pods", values: pods }] : [], true],
    ["Network", "bytesPerSecond", network, true],
    ["Disk I/O", "bytesPerSecond", disk, false],
  ];
  return charts
    .filter(([, , lines, isShownIfIdle]) =>
      lines.some(({ values }) => values.some((value) => value !== null && (isShownIfIdle || value > 0))),
    )
    .map(([title, unit, lines]) => ({ title, unit, times, lines }));
}

export function formatValue(value: number | undefined, unit: Unit): string {
  if (unit === "cores") return formatCores(value);
  if (unit === "bytes" || value === undefined) return formatBytes(value);
  if (unit === "bytesPerSecond") return `${formatBytes(value)}/s`;
  return `${Number(value.toPrecision(3)).toLocaleString("en-US")}${unit === "perSecond" ? "/s" : ""}`;
}

/** Round values from zero to above `peak`, at most five. Bytes use powers of two. */
export function ticksOf(peak: number, unit: Unit): number[] {
  const smallest = { cores: 0.0001, perSecond: 0.01, bytes: 1, bytesPerSecond: 1, count: 1 }[unit];
  const rough = Math.max((peak * 1.05) / 4, smallest);
  const decade = 10 ** Math.floor(Math.log10(rough));
  const decimal = [1, 2, 5].map((factor) => factor * decade).find((step) => step >= rough) ?? 10 * decade;
  const step = unit.startsWith("bytes") ? 2 ** Math.ceil(Math.log2(rough)) : decimal;
  const count = Math.min(Math.floor((peak * 1.05) / step) + 1, 4);
  return Array.from({ length: count + 1 }, (_, index) => Number((index * step).toPrecision(15)));
}

export function maximum(values: readonly (number | null)[]): number | null {
  const known = values.filter((value) => value !== null);
  return known.length > 0 ? Math.max(...known) : null;
}

function timesOf(all: (Series | undefined)[], step: number): number[] {
  const known = all
    .flatMap((series) => series?.points ?? [])
    .map(({ time }) => secondsOf(time))
    .filter(Number.isFinite);
  if (known.length === 0) return [];
  const last = Math.max(...known);
  const count = Math.min(Math.floor((last - Math.min(...known)) / step) + 1, MAX_POINTS);
  return Array.from({ length: count }, (_, index) => last - (count - 1 - index) * step);
}

function secondsOf(time: string): number {
  return Date.parse(time) / 1000;
}
