// Finds the most likely cause of a pod's problem in its status, and the step that leads to the fix.
import type { ContainerStateTerminated, Pod } from "kubernetes-types/core/v1";
import { conditionOf, containersOf, isOverdue, type PodContainer } from "./status";

export interface Diagnosis {
  cause: string;
  nextStep: string;
  /** The tab of the pod's page that has the details. */
  tab: "overview" | "logs" | "events" | "yaml";
  /** The container that has the problem. */
  container?: string;
}

/** A deletion that takes this much longer than the grace period is stuck. */
const STUCK_DELETION_MS = 30_000;
/** A container that is still being created this long after scheduling is stuck, or pulls a large image. */
const STUCK_CREATION_MS = 60_000;
const IMAGE_REASONS = new Set(["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"]);
const EXIT_CODES: Record<number, string> = {
  126: "the command is not executable",
  127: "the command was not found",
  134: "SIGABRT",
  137: "SIGKILL",
  139: "SIGSEGV",
  143: "SIGTERM",
};

/** Such as "code 137 (SIGKILL)". */
export function exitText({ exitCode }: ContainerStateTerminated): string {
  const meaning = EXIT_CODES[exitCode];
  return meaning ? `code ${exitCode} (${meaning})` : `code ${exitCode}`;
}

/** `undefined` for a pod that is ready, has completed or is starting normally. `now` is in ms. */
export function diagnosePod(pod: Pod, now: number = Date.now()): Diagnosis | undefined {
  const { phase, reason, message } = pod.status ?? {};
  if (pod.metadata?.deletionTimestamp) return diagnoseDeletion(pod, Date.parse(pod.metadata.deletionTimestamp), now);
  if (phase === "Succeeded" || conditionOf(pod, "Ready")?.status === "True") return undefined;
  if (phase === "Failed" && reason) {
    const nextStep =
      reason === "Evicted"
        ? "Set requests and limits that match the pod's usage, or free resources on the node."
        : "Read the pod's events.";
    return { cause: message ? `${reason}: ${message}` : `The pod failed: ${reason}.`, nextStep, tab: "events" };
  }
  if (conditionOf(pod, "PodScheduled")?.status === "False") return diagnoseScheduling(pod);
  const containers = containersOf(pod).filter(({ role }) => role !== "ephemeral");
  for (const container of containers) {
    const diagnosis = diagnoseContainer(container, now);
    if (diagnosis) return { ...diagnosis, container: container.name };
  }
  return diagnoseNode(pod, containers, now);
}

function diagnoseDeletion(pod: Pod, deadline: number, now: number): Diagnosis | undefined {
  if (now - deadline < STUCK_DELETION_MS) return undefined;
  const finalizers = pod.metadata?.finalizers ?? [];
  if (finalizers.length > 0) {
    const cause = `The deletion waits for finalizers: ${finalizers.join(", ")}.`;
    return { cause, nextStep: "Check the controller that owns each finalizer.", tab: "yaml" };
  }
  const cause = `Node ${pod.spec?.nodeName ?? ""} has not confirmed that the pod stopped.`;
  return { cause, nextStep: "Check that the node is running and reachable.", tab: "events" };
}

function diagnoseScheduling(pod: Pod): Diagnosis {
  const { reason, message } = conditionOf(pod, "PodScheduled") ?? {};
  if (reason === "SchedulingGated") {
    const gates = (pod.spec?.schedulingGates ?? []).map(({ name }) => name).join(", ");
    return { cause: `Scheduling gates hold the pod: ${gates}.`, nextStep: "Remove the gates.", tab: "yaml" };
  }
  const cause = message?.split(" preemption: ")[0] ?? "No node fits the pod.";
  return { cause, nextStep: "See which filter removed which nodes.", tab: "overview" };
}

function diagnoseContainer(container: PodContainer, now: number): Diagnosis | undefined {
  const { name, spec, status, role } = container;
  const { waiting, terminated } = status?.state ?? {};
  const reason = waiting?.reason ?? "";
  if (IMAGE_REASONS.has(reason)) {
    const cause = `The node cannot pull the image ${spec.image ?? ""}.`;
    return { cause, nextStep: "Check the image's name and tag, and the pod's imagePullSecrets.", tab: "events" };
  }
  const crash = reason === "CrashLoopBackOff" ? status?.lastState?.terminated : terminated;
  if (crash && (crash.exitCode !== 0 || waiting)) return diagnoseExit(container, crash);
  if (reason && reason !== "ContainerCreating" && reason !== "PodInitializing") {
    const nextStep =
      reason === "CreateContainerConfigError"
        ? "Create the missing ConfigMap, Secret or key, or correct the pod template."
        : "Check the container's command, mounts and security context.";
    return { cause: `Container ${name} cannot start: ${waiting?.message ?? reason}`, nextStep, tab: "events" };
  }
  if (role === "init" || !isOverdue(container, now)) return undefined;
  const probe = status?.started === false && spec.startupProbe ? "startup" : "readiness";
  const nextStep = "Read the probe's failures, and check its port and path.";
  return { cause: `Container ${name} fails its ${probe} probe.`, nextStep, tab: "overview" };
}

function diagnoseExit({ name, spec }: PodContainer, exit: ContainerStateTerminated): Diagnosis {
  if (exit.reason === "OOMKilled") {
    const limit = spec.resources?.limits?.memory;
    const cause = `Container ${name} ran out of memory${limit ? ` at its limit of ${limit}` : ""} (OOMKilled).`;
    return { cause, nextStep: "Raise the memory limit, or reduce the application's usage.", tab: "overview" };
  }
  if (exit.reason === "StartError" || exit.reason === "ContainerCannotRun") {
    const cause = `Container ${name} cannot start: ${exit.message ?? exit.reason}`;
    return { cause, nextStep: "Check the container's command and mounts.", tab: "events" };
  }
  if (exit.exitCode === 0) {
    const cause = `Container ${name} exits with code 0 and is restarted.`;
    return { cause, nextStep: "Keep its process in the foreground, or run it as a Job.", tab: "logs" };
  }
  const cause = `Container ${name} exited with ${exitText(exit)}.`;
  return { cause, nextStep: "Read the log of the crashed container.", tab: "logs" };
}

function diagnoseNode(pod: Pod, containers: PodContainer[], now: number): Diagnosis | undefined {
  const node = pod.spec?.nodeName;
  if (!node) return undefined;
  if (containers.every(({ role, status }) => role === "init" || status?.ready)) {
    const gate = pod.spec?.readinessGates?.find(
      ({ conditionType }) => conditionOf(pod, conditionType)?.status !== "True",
    );
    if (!gate) return { cause: `Node ${node} is not ready.`, nextStep: "Check the node.", tab: "overview" };
    const cause = `The readiness gate ${gate.conditionType} is not true.`;
    return { cause, nextStep: "Check the controller that sets this condition.", tab: "overview" };
  }
  const since = conditionOf(pod, "PodScheduled")?.lastTransitionTime ?? pod.metadata?.creationTimestamp ?? "";
  const hasStarted = containers.some(({ status }) => status?.state?.running ?? status?.state?.terminated);
  if (hasStarted || !(now - Date.parse(since) > STUCK_CREATION_MS)) return undefined;
  const nextStep = "Read the events: a volume may fail to mount, or an image may still be downloading.";
  return { cause: `Node ${node} has not started any container.`, nextStep, tab: "events" };
}
