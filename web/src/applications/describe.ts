// Fills in the health, the text and the problem of each vertex. A vertex is described after its children.
import type { HorizontalPodAutoscaler } from "kubernetes-types/autoscaling/v2";
import type { PersistentVolumeClaim, Pod, Service } from "kubernetes-types/core/v1";
import type { Ingress } from "kubernetes-types/networking/v1";
import type { KubeObject } from "../api/objects";
import { diagnosePod } from "../pods/diagnose";
import { conditionOf, containersOf, isFinished } from "../pods/status";
import { formatCount, toSentence } from "../ui/format";
import { worstHealth } from "../ui/health";
import { findAutoscaler } from "./autoscaler";
import { controllerProblem, healthOf, needsAttention, podHealth, workloadHealth } from "./health";
import { replicasOf, rolloutOf } from "./rollout";
import { backendsOf, newVertex, type Problem, type Tier, type Vertex } from "./vertex";
import { isAsleep, isKind } from "./workload";

export function missingVertex(tier: Tier, kind: string, name: string, user: Vertex): Vertex {
  const vertex = newVertex(tier, { apiVersion: "v1", kind, metadata: { name, namespace: user.namespace } });
  const cause = `${user.kind} ${user.name} refers to this ${kind}, which does not exist.`;
  const problem = { cause, nextStep: "Create it, or correct the name." };
  return { ...vertex, object: undefined, health: "failed", status: "Not found", problem };
}

export function describePod(pod: Pod, now: number): Vertex {
  const vertex = newVertex("pod", pod);
  const { health, reason } = podHealth(pod, now);
  vertex.health = health;
  vertex.status = reason;
  vertex.detail = pod.spec?.nodeName ?? "";
  if (needsAttention(health)) vertex.problem = diagnosePod(pod, now);
  return vertex;
}

export function describeClaim(claim: PersistentVolumeClaim): Vertex {
  const { health, reason } = healthOf(claim);
  const detail = claim.status?.capacity?.storage ?? claim.spec?.resources?.requests?.storage ?? "";
  const lost = { cause: "Its PersistentVolume no longer exists.", nextStep: "Read the events.", tab: "events" };
  const problem = claim.status?.phase === "Lost" ? lost : undefined;
  return { ...newVertex("volume", claim), health, status: reason, detail, problem };
}

export function describeWorkload(
  vertex: Vertex,
  autoscalers: readonly HorizontalPodAutoscaler[] | undefined,
  arePodsKnown: boolean,
  now: number,
): void {
  const { object = {}, children } = vertex;
  const pods = children.map((child) => child.object as Pod);
  const { health, reason } = workloadHealth(object, arePodsKnown ? pods : undefined, now);
  vertex.health = health;
  vertex.status = reason;
  if (health === "unknown") {
    const live = children.filter((child) => !isFinished(child.object as Pod));
    vertex.health = worstHealth(live.map((child) => child.health));
    vertex.status = `${live.filter((child) => child.health === "healthy").length} of ${live.length} ready`;
  }
  const bounds = findAutoscaler(autoscalers, object)?.spec;
  if (bounds) vertex.detail = `HPA ${bounds.minReplicas ?? 1}–${bounds.maxReplicas}`;
  if (isKind(object, "CronJob")) vertex.detail = object.spec?.schedule ?? "";
  if (!needsAttention(vertex.health)) {
    // An evicted pod, or a failed attempt of a Job, has been replaced. It is shown, but needs no action.
    for (const child of children) if (isFinished(child.object as Pod)) child.problem = undefined;
  }
  // A missed deadline is only a symptom if a pod shows the cause.
  const isExplained = rolloutOf(object)?.state === "failed" && children.some(({ problem }) => problem);
  if (!isExplained) vertex.problem = diagnoseWorkload(object);
  const { desired = 0, total = 0 } = replicasOf(object) ?? {};
  if (needsAttention(vertex.health) && total < desired && !children.some(({ problem }) => problem)) {
    // A StatefulSet or DaemonSet reports a rejected pod only in an event.
    const cause = `The controller has created ${total} of ${formatCount(desired, "pod")}.`;
    vertex.problem ??= { cause, nextStep: "Read the events.", tab: "events" };
  }
}

/** The problem that the workload's own status reports. */
function diagnoseWorkload(workload: KubeObject): Problem | undefined {
  if (isKind(workload, "CronJob") && healthOf(workload).health === "degraded") {
    return { cause: "The last scheduled run did not succeed.", nextStep: "Open its Job, and read the logs." };
  }
  const condition = controllerProblem(workload);
  if (!condition) return undefined;
  const cause = toSentence(condition.message ?? condition.reason ?? condition.type);
  if (condition.type === "Progressing") return { cause, nextStep: "Fix the new pods, or roll back.", tab: "history" };
  if (condition.type === "Failed") return { cause, nextStep: "Read the logs of its pods.", tab: "logs" };
  return { cause, nextStep: "Check the namespace's quotas and admission policies.", tab: "events" };
}

/** `pods` are the pods that the Service selects; `undefined` if it has no selector or the pods are unknown. */
export function describeService(vertex: Vertex, pods: Pod[] | undefined): void {
  const service = vertex.object as Service;
  const { type, clusterIP, externalName, ports = [], selector = {} } = service.spec ?? {};
  const portText = ports.map(({ port, nodePort }) => (nodePort ? `${port}:${nodePort}` : port)).join(", ");
  const typeText = clusterIP === "None" ? "Headless" : type?.replace("ClusterIP", "Port");
  vertex.detail = externalName ?? [typeText, portText].filter(Boolean).join(" ");
  if (!pods) return;
  if (vertex.children.length === 0) {
    const labels = Object.entries(selector).map(([key, value]) => `${key}=${value}`);
    const cause = `No pod or workload has the labels ${labels.join(", ")}.`;
    const problem = { cause, nextStep: "Compare the selector with the labels of the pod template.", tab: "yaml" };
    Object.assign(vertex, { health: "degraded", status: "Selects nothing", problem });
    return;
  }
  const unnamed = ports.find(({ targetPort }) => typeof targetPort === "string" && lacksPort(pods, targetPort));
  if (unnamed) {
    const cause = `No selected pod has a container port named ${unnamed.targetPort ?? ""}.`;
    const problem = { cause, nextStep: "Name the port in the pod template, or correct targetPort.", tab: "yaml" };
    Object.assign(vertex, { health: "degraded", status: "Unknown target port", problem });
    return;
  }
  Object.assign(vertex, endpointHealth(vertex, pods));
}

function lacksPort(pods: Pod[], name: string): boolean {
  const hasPort = (pod: Pod): boolean =>
    containersOf(pod).some(({ spec }) => spec.ports?.some((port) => port.name === name));
  return pods.length > 0 && !pods.some(hasPort);
}

function endpointHealth({ object = {}, children }: Vertex, pods: Pod[]): Pick<Vertex, "health" | "status"> {
  const isUnconditional = (object as Service).spec?.publishNotReadyAddresses === true;
  const isReady = (pod: Pod): boolean =>
    isUnconditional || (!pod.metadata?.deletionTimestamp && conditionOf(pod, "Ready")?.status === "True");
  const ready = pods.filter(isReady).length;
  const own = healthOf(object);
  if (own.health === "progressing") return { health: own.health, status: own.reason };
  if (ready > 0) return { health: "healthy", status: `${ready} ready` };
  if (children.some((child) => isAsleep(child.object ?? {}))) return { health: "suspended", status: "Wakes on demand" };
  const cause = worstHealth(children.map(({ health }) => health));
  if (needsAttention(cause)) return { health: "failed", status: "No endpoints" };
  return { health: cause === "progressing" ? cause : "suspended", status: "No endpoints" };
}

export function describeIngress(vertex: Vertex): void {
  const ingress = vertex.object as Ingress;
  const hosts = new Set((ingress.spec?.rules ?? []).map(({ host }) => host ?? "Any host"));
  vertex.detail = [...hosts].join(", ") || "Default backend";
  const services = new Map(vertex.children.map(({ name, object }) => [name, (object as Service | undefined)?.spec]));
  const broken = backendsOf(ingress).find(({ name, port }) => {
    const ports = services.get(name)?.ports;
    return ports && !ports.some((other) => (port?.name ? other.name === port.name : other.port === port?.number));
  });
  const failed = vertex.children.filter(({ health }) => needsAttention(health));
  if (broken) {
    const cause = `Service ${broken.name} has no port ${broken.port?.name ?? broken.port?.number ?? ""}.`;
    const problem = { cause, nextStep: "Correct the port of the backend.", tab: "yaml" };
    Object.assign(vertex, { health: "degraded", status: "Unknown port", problem });
  } else if (failed.length > 0) {
    const health = failed.length === vertex.children.length ? "failed" : "degraded";
    Object.assign(vertex, { health, status: "Backend down" });
  } else if (!ingress.status?.loadBalancer?.ingress?.length) {
    Object.assign(vertex, { health: "progressing", status: "No address yet" });
  } else vertex.health = "healthy";
}
