// The health that a status cell or a condition stands for, in any kind.
import type { Health } from "../ui/health";

/** The first match counts. */
const STATUSES: [RegExp, Health][] = [
  [/Err|BackOff|Fail|Invalid|OOMKilled|Evicted|NotReady|Lost|ExitCode|Signal|CannotRun|Exceeded|Unhealthy/, "failed"],
  [/SchedulingDisabled|Suspended|Paused|Gated|Released/, "suspended"],
  [/^(Warning|Degraded|Unschedulable)/, "degraded"],
  [/^(Pending|Terminating|Init:|Progressing|Resizing)|Creating|Initializing/, "progressing"],
  [/^(Running|Ready|Active|Bound|Available|Completed?|Succeeded|Healthy)$/, "healthy"],
];
/** Conditions that report a problem when they are true. */
const PROBLEM = /Pressure$|Unavailable|Fail|Error|Degraded|Stalled|Denied|^NonStructuralSchema$|^Dangling$/;
/** Conditions that report a problem when they are false. */
const REQUIREMENT =
  /(Ready|Available|Established|Accepted|Scheduled|Initialized|Healthy|Synced|Programmed)$|^(Progressing|AbleToScale|ScalingActive|ResolvedRefs|PodReadyToStartContainers)$/;

/** `undefined` for a text that has no known meaning. */
export function healthOfStatus(text: string): Health | undefined {
  return STATUSES.find(([pattern]) => pattern.test(text))?.[1];
}

/** `undefined` for a condition that is neither good nor bad. */
export function healthOfCondition(type: string, status: string, reason: string): Health | undefined {
  if (status !== "True" && status !== "False") return "unknown";
  if (reason === "PodCompleted") return undefined;
  if (PROBLEM.test(type)) return status === "True" ? "degraded" : "healthy";
  if (REQUIREMENT.test(type)) return status === "True" ? "healthy" : "degraded";
  return undefined;
}

/** Whether a cell such as `1/3` reports fewer ready than desired. */
export function isShort(text: string): boolean {
  const [, ready, desired] = /^(\d+)\/(\d+)$/.exec(text) ?? [];
  return Number(ready) < Number(desired);
}
