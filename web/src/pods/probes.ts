// The probes of a container in words, with their current results.
import type { Event, Probe } from "kubernetes-types/core/v1";
import type { Health } from "../ui/health";
import { containerOfEvent } from "./startup";
import type { PodContainer } from "./status";

/** Allows for the delivery of an event, and for its timestamp in whole seconds. */
const EVENT_DELAY_MS = 3000;

export interface ProbeSummary {
  kind: "Startup" | "Readiness" | "Liveness";
  action: string;
  schedule: string;
  health: Health;
  result: string;
  /** The newest `Unhealthy` event of this probe. */
  failure?: Event;
}

export function probesOf(container: PodContainer, events: readonly Event[], now: number): ProbeSummary[] {
  const { name, spec } = container;
  const probes = [
    ["Startup", spec.startupProbe],
    ["Readiness", spec.readinessProbe],
    ["Liveness", spec.livenessProbe],
  ] as const;
  return probes.flatMap(([kind, probe]) => {
    if (!probe) return [];
    const failure = events
      .filter((event) => event.reason === "Unhealthy" && containerOfEvent(event) === name)
      .filter(({ message }) => message?.startsWith(kind))
      .sort((left, right) => (right.lastTimestamp ?? "").localeCompare(left.lastTimestamp ?? ""))[0];
    // A passing probe leaves no record, so a failure counts until the next result is due.
    const dueMs = ((probe.periodSeconds ?? 10) + (probe.timeoutSeconds ?? 1)) * 1000 + EVENT_DELAY_MS;
    const isRecent = now - Date.parse(failure?.lastTimestamp ?? "") < dueMs;
    const [health, result] = resultOf(kind, container, failure !== undefined, isRecent);
    return { kind, action: actionOf(probe), schedule: scheduleOf(probe), health, result, failure };
  });
}

function resultOf(
  kind: ProbeSummary["kind"],
  { status }: PodContainer,
  hasFailed: boolean,
  isRecent: boolean,
): [Health, string] {
  if (!status?.state?.running) return ["unknown", "Not running"];
  if (kind === "Startup") return status.started ? ["healthy", "Passed"] : ["progressing", "Waiting"];
  if (!status.started) return ["unknown", "Not started"];
  if (kind === "Liveness") return isRecent ? ["failed", "Failed recently"] : ["healthy", "No recent failure"];
  if (status.ready) return ["healthy", "Passing"];
  return hasFailed ? ["failed", "Failing"] : ["progressing", "Waiting"];
}

function actionOf({ httpGet, tcpSocket, grpc, exec }: Probe): string {
  if (httpGet) return `${httpGet.scheme ?? "HTTP"} GET ${httpGet.host ?? ""}:${httpGet.port}${httpGet.path ?? "/"}`;
  if (tcpSocket) return `TCP ${tcpSocket.host ?? ""}:${tcpSocket.port}`;
  if (grpc) return `gRPC :${grpc.port} ${grpc.service ?? ""}`.trim();
  return `exec ${(exec?.command ?? []).join(" ")}`;
}

function scheduleOf({
  initialDelaySeconds,
  periodSeconds = 10,
  timeoutSeconds = 1,
  failureThreshold = 3,
}: Probe): string {
  const delay = initialDelaySeconds ? ` after ${initialDelaySeconds}s` : "";
  return `Every ${periodSeconds}s${delay}, timeout ${timeoutSeconds}s, failure threshold ${failureThreshold}`;
}
