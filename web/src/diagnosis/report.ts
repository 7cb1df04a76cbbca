// The server's diagnosis, as defined in src/model/diagnosis.rs. The dashboard displays it and finds no causes itself.
import { links } from "../links";
import type { Health } from "../ui/health";

export interface ObjectRef {
  kind: string;
  namespace: string;
  name: string;
}

export interface Finding {
  link: string;
  reason: string;
  object: ObjectRef;
  container?: string;
  message: string;
  evidence: string[];
  logs: string[];
  cure: string;
  /** The pods that have this fault. */
  affected: ObjectRef[];
}

export interface Certificate {
  secret: string;
  hosts: string[];
  issuer: string;
  notAfter: string;
}

/** The diagnosis of one application. */
export interface Report {
  object: ObjectRef;
  members: ObjectRef[];
  state: string;
  summary: string;
  urls: string[];
  findings: Finding[];
  unchecked: { link: string; reason: string }[];
  certificates?: Certificate[];
}

export interface Diagnosis {
  /** Broken ones first. */
  applications: Report[];
  truncated: boolean;
}

const STATES = new Map<string | undefined, Health>([
  ["Healthy", "healthy"],
  ["Progressing", "progressing"],
  ["Asleep", "suspended"],
  ["Broken", "failed"],
]);

export function healthOfReport(report: Report | undefined): Health {
  return STATES.get(report?.state) ?? "unknown";
}

export function refKey({ kind, namespace, name }: ObjectRef): string {
  return `${namespace}/${name}/${kind}`;
}

export function refLink({ kind, namespace, name }: ObjectRef, query?: Record<string, string | undefined>): string {
  // The object page also accepts a kind in place of a resource.
  return links.object({ group: "", plural: kind.toLowerCase() }, namespace, name, query);
}

export function findingKey({ object, reason, container = "", message }: Finding): string {
  return `${refKey(object)}/${reason}/${container}/${message}`;
}

/** Applications that share a route or a claim share its findings. Each is returned once. */
export function findingsOf(reports: readonly Report[]): Finding[] {
  const all = reports.flatMap(({ findings }) => findings);
  return [...new Map(all.map((finding) => [findingKey(finding), finding])).values()];
}

/** The page with the details of a finding. */
export function actionOf({ link, object, container }: Finding): { label: string; href: string } {
  if (object.kind === "Pod" && (link === "container" || link === "probe")) {
    return { label: "View logs", href: refLink(object, { tab: "logs", container }) };
  }
  const noun = { PersistentVolumeClaim: "claim", HorizontalPodAutoscaler: "autoscaler", Pod: "pod" }[object.kind];
  return { label: `Inspect ${noun ?? object.kind}`, href: refLink(object) };
}

/** The URLs that a browser can open. Users choose their text, so only HTTP and HTTPS become links. */
export function openableUrls(reports: readonly Report[]): string[] {
  return [...new Set(reports.flatMap(({ urls }) => urls))].filter((url) => /^https?:\/\/[\w.:[\]-]+(\/|$)/.test(url));
}
