// The steps of a pod's start with their times, from its conditions, container states and events.
import type { Event, Pod } from "kubernetes-types/core/v1";
import { conditionOf, containersOf, isFinished, type PodContainer } from "./status";

/** Times are in ms. The API records whole seconds. */
export interface StartupStep {
  label: string;
  start: number;
  /** Absent while the step is in progress. */
  end?: number;
}

/** The container that an event is about. */
export function containerOfEvent({ involvedObject }: Event): string | undefined {
  return /\{(.*)\}$/.exec(involvedObject.fieldPath ?? "")?.[1];
}

/** The steps so far. Each starts when the step before it ends, and only the last can be in progress. */
export function startupSteps(pod: Pod, events: readonly Event[]): StartupStep[] {
  const since = (type: string) => {
    const condition = conditionOf(pod, type);
    return condition?.status === "True" ? condition.lastTransitionTime : undefined;
  };
  const containers = containersOf(pod).filter(({ role }) => role !== "ephemeral");
  const milestones = containers.flatMap((container) => containerMilestones(container, events));
  const firstEnd = milestones[0]?.end;
  // The condition is false again after the pod has finished, and its time changes if the sandbox is recreated.
  const sandbox = [since("PodReadyToStartContainers"), firstEnd].filter(Boolean).sort()[0];
  const all: Milestone[] = [
    { label: "Schedule", end: since("PodScheduled") ?? pod.status?.startTime },
    { label: "Set up volumes and network", end: sandbox },
    ...milestones,
    ...(awaitsFirstReadiness(pod, containers) ? [{ label: "Become ready", end: since("Ready") }] : []),
  ];
  const steps: StartupStep[] = [];
  let start = Date.parse(pod.metadata?.creationTimestamp ?? "");
  for (const { label, end: text } of all) {
    if (!text) return isFinished(pod) ? steps : [...steps, { label, start }];
    // The API server and the node have different clocks.
    const end = Math.max(start, Date.parse(text));
    steps.push({ label, start, end });
    start = end;
  }
  return steps;
}

interface Milestone {
  label: string;
  end?: string;
}

function containerMilestones({ name, role, status }: PodContainer, events: readonly Event[]): Milestone[] {
  const first = (reason: string) =>
    events
      .filter((event) => event.reason === reason && containerOfEvent(event) === name)
      .map((event) => event.firstTimestamp ?? event.eventTime)
      .sort()[0];
  const { running, terminated } = status?.state ?? {};
  const instance = running ?? terminated ?? status?.lastState?.terminated;
  const started = status?.restartCount ? first("Started") : instance?.startedAt;
  // The time of the first start is lost when the container has restarted and the event has expired.
  if (instance && !started) return [];
  const pulled = [first("Pulled"), started].filter(Boolean).sort()[0];
  return [
    ...(first("Pulling") ? [{ label: `Pull the image of ${name}`, end: pulled }] : []),
    { label: `Start ${name}`, end: started },
    ...(role === "init"
      ? [{ label: `Run ${name}`, end: terminated?.exitCode === 0 ? terminated.finishedAt : undefined }]
      : []),
  ];
}

/** After a restart or a loss of readiness, the Ready condition no longer describes the start. */
function awaitsFirstReadiness(pod: Pod, containers: PodContainer[]): boolean {
  const lasting = containers.filter(({ role }) => role !== "init");
  if (lasting.some(({ status }) => status?.restartCount)) return false;
  const ready = conditionOf(pod, "Ready");
  const changed = ready?.lastTransitionTime ?? "";
  return (
    ready?.status === "True" || lasting.some(({ status }) => changed <= (status?.state?.running?.startedAt ?? changed))
  );
}
