// The autoscaler of a workload: its metrics, and the decisions that its events record.
import type { HorizontalPodAutoscaler, MetricSpec, MetricStatus, MetricTarget } from "kubernetes-types/autoscaling/v2";
import type { Event } from "kubernetes-types/core/v1";
import type { KubeObject } from "../api/objects";
import { parseQuantity } from "../api/quantity";
import { nameOf } from "./workload";

export interface Decision {
  /** In ms. */
  time: number;
  /** A few words for a chart. */
  label: string;
  reason: string;
  by: string;
}

export interface MetricReading {
  name: string;
  current: string;
  target: string;
}

const MAX_DECISIONS = 50;
const RESOURCE_LABELS = new Map([
  ["cpu", "CPU"],
  ["memory", "Memory"],
]);
/** The events of a workload that explain a step in its usage. */
const WORKLOAD_DECISIONS = new Map([
  ["Sleeping", "Asleep"],
  ["Waking", "Awake"],
  ["SuccessfulResize", "Resized"],
  ["RolledBack", "Rolled back"],
]);

export function findAutoscaler(
  autoscalers: readonly HorizontalPodAutoscaler[] | undefined,
  workload: KubeObject,
): HorizontalPodAutoscaler | undefined {
  return autoscalers?.find(
    ({ spec }) => spec?.scaleTargetRef.name === nameOf(workload) && spec.scaleTargetRef.kind === workload.kind,
  );
}

/** Newest first. An event that repeats records only its first and last time. */
export function decisionsOf(events: readonly Event[]): Decision[] {
  const decisions = events.flatMap((event) => {
    const description = describeDecision(event);
    if (!description) return [];
    const stamps = [event.firstTimestamp, event.lastTimestamp, event.eventTime, event.series?.lastObservedTime];
    const times = new Set(stamps.map((stamp) => Math.floor(Date.parse(stamp ?? "") / 1000) * 1000));
    return [...times].filter(Number.isFinite).map((time) => ({ time, ...description }));
  });
  return decisions.sort((left, right) => right.time - left.time).slice(0, MAX_DECISIONS);
}

/** The TARGETS column of `kubectl get hpa`, one entry per metric. */
export function readingsOf({ spec, status }: HorizontalPodAutoscaler): MetricReading[] {
  return (spec?.metrics ?? []).map((metric) => {
    const name = metricName(metric);
    const { target } = metricSource(metric) ?? {};
    const reported = status?.currentMetrics?.find((other) => other.type === metric.type && metricName(other) === name);
    const current = reported && metricSource(reported)?.current;
    return { name, current: valueText(current, metric), target: valueText(target, metric) };
  });
}

function describeDecision({ reason = "", message = "" }: Event): Omit<Decision, "time"> | undefined {
  if (reason === "SuccessfulRescale") {
    const [, size, cause] = /^New size: (\d+); reason: (.*)$/s.exec(message) ?? [];
    return { label: size ? `Scaled to ${size}` : "Scaled", reason: cause ?? message, by: "Autoscaler" };
  }
  const label = WORKLOAD_DECISIONS.get(reason);
  return label ? { label, reason: message, by: "Controller" } : undefined;
}

interface MetricSource {
  name?: string;
  container?: string;
  metric?: { name: string };
  target?: MetricTarget;
  current?: Omit<MetricTarget, "type">;
}

function metricSource(metric: MetricSpec | MetricStatus): MetricSource | undefined {
  return metric.resource ?? metric.containerResource ?? metric.pods ?? metric.object ?? metric.external;
}

function metricName(metric: MetricSpec | MetricStatus): string {
  const source = metricSource(metric);
  const name = source?.name ?? source?.metric?.name ?? metric.type;
  const label = RESOURCE_LABELS.get(name) ?? name;
  return source?.container ? `${label} of ${source.container}` : label;
}

function valueText(value: MetricSource["current"], metric: MetricSpec): string {
  const { name, target } = metricSource(metric) ?? {};
  const type = target?.type;
  if (type === "Utilization")
    return value?.averageUtilization === undefined ? "unknown" : `${value.averageUtilization}%`;
  const quantity = type === "AverageValue" ? value?.averageValue : value?.value;
  // Only CPU is usually read in thousandths. A request rate of "3481m" is 3.481.
  if (name !== "cpu" && quantity?.endsWith("m")) return String(parseQuantity(quantity));
  return quantity ?? "unknown";
}
