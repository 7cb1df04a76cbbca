// Reads the lines of `shoal net trace` (src/plan/net/trace.rs) into the stages of a picture.
import { formatCount } from "../ui/format";
import type { Health } from "../ui/health";

export type PolicyVerdict = "no policy" | "allowed" | "dropped";

export interface TraceStage {
  kind: "Source pod" | "DNS" | "Service" | "Step";
  title: string;
  detail?: string;
  health: Health;
}

export interface TraceEndpoint {
  address: string;
  /** Absent if the address has no pod, or if the user may not see it. */
  pod?: { namespace: string; name: string };
  description: string;
  egress: PolicyVerdict;
  ingress: PolicyVerdict;
}

export interface Trace {
  stages: TraceStage[];
  endpoints: TraceEndpoint[];
  health: Health;
  verdict: string;
}

const SOURCE = /^pod (\S+) has (.*) on node (\S+)$/;
const NAME = /^(\S+) (resolves to|is an alias for|is rewritten to|has no address|is not a cluster name)/;
const SERVICE = /^(?:service (\S+)|a service in another namespace) (.*)$/;
const ENDPOINT = /^(.+) \((?:pod (\S+)\/(\S+)|(.+))\): egress (.+), ingress (.+)$/;

export function parseTrace(lines: readonly string[]): Trace {
  const endpoints = lines.flatMap(parseEndpoint);
  const stages = lines.filter((line) => !ENDPOINT.test(line)).map(parseStage);
  return { stages, endpoints, ...conclude(stages, endpoints) };
}

export function isDropped({ egress, ingress }: TraceEndpoint): boolean {
  return egress === "dropped" || ingress === "dropped";
}

function parseStage(line: string): TraceStage {
  const [, pod, addresses, node] = SOURCE.exec(line) ?? [];
  if (pod)
    return { kind: "Source pod", title: pod, detail: `${addresses || "No address"} on ${node}`, health: "healthy" };
  const [, name, result] = NAME.exec(line) ?? [];
  if (name) {
    const health = result === "has no address" ? "failed" : result === "is not a cluster name" ? "unknown" : "healthy";
    return { kind: "DNS", title: name, detail: line.slice(name.length + 1), health };
  }
  const [, service = "In another namespace", routing] = SERVICE.exec(line) ?? [];
  if (routing) {
    const health = /: (dropped|refused)$/.test(routing) ? "failed" : routing.includes("proxy") ? "unknown" : "healthy";
    return { kind: "Service", title: service, detail: routing.replace("one of 1 endpoints", "1 endpoint"), health };
  }
  // A newer release may add lines.
  return { kind: "Step", title: line, health: line.includes("does not exist") ? "failed" : "unknown" };
}

function parseEndpoint(line: string): TraceEndpoint[] {
  const [, address, namespace, name, other, egress = "", ingress = ""] = ENDPOINT.exec(line) ?? [];
  if (!address) return [];
  const verdict = (text: string): PolicyVerdict => (text === "no policy" || text === "allowed" ? text : "dropped");
  const pod = namespace && name ? { namespace, name } : undefined;
  const description = other ?? `${namespace}/${name}`;
  return [{ address, pod, description, egress: verdict(egress), ingress: verdict(ingress) }];
}

function conclude(stages: TraceStage[], endpoints: TraceEndpoint[]): Pick<Trace, "health" | "verdict"> {
  const dropped = endpoints.filter(isDropped).length;
  const last = stages.at(-1);
  if (dropped > 0 && dropped === endpoints.length) {
    return { health: "failed", verdict: "A NetworkPolicy drops the packet" };
  }
  if (dropped > 0) {
    const verdict = `A NetworkPolicy drops packets to ${dropped} of ${formatCount(endpoints.length, "endpoint")}`;
    return { health: "degraded", verdict };
  }
  // This includes the address of a Service with a port that the Service does not have.
  if (last?.kind !== "Service" && endpoints[0]?.description === "no pod") {
    return { health: "unknown", verdict: "No policy drops the packet, but no pod or Service port has this address" };
  }
  if (endpoints.length > 0) return { health: "healthy", verdict: "The connection is allowed" };
  if (last?.kind === "Source pod") return { health: "failed", verdict: "The name does not resolve" };
  if (last?.health === "failed") return { health: "failed", verdict: "The connection fails" };
  if (last?.health === "healthy" && last.kind === "Service") {
    return { health: "healthy", verdict: "The connection is allowed" };
  }
  return { health: "unknown", verdict: "The rest of the path is outside Shoal's rules" };
}
