// A node's WireGuard paths: `TunnelReport` of src/plan/net/tunnels.rs.
import { compareHealth, type Health } from "../ui/health";

export interface PeerTunnel {
  node: string;
  path: string;
  relay: string | null;
  endpoint: string | null;
  /** Unix time in seconds. */
  lastHandshake: number | null;
  mtu: number;
  problem: string | null;
}

export interface TunnelReport {
  stage: string;
  implementation: string;
  port: number;
  problem: string | null;
  peers: PeerTunnel[];
}

export interface TunnelRow extends PeerTunnel {
  health: Health;
  label: string;
}

/** The paths with their state, the worst first. */
export function tunnelRows(peers: readonly PeerTunnel[]): TunnelRow[] {
  return peers
    .map((peer) => ({ ...peer, ...tunnelState(peer) }))
    .sort((left, right) => compareHealth(left.health, right.health));
}

export function tunnelState({ path, relay, problem }: PeerTunnel): Pick<TunnelRow, "health" | "label"> {
  const health = problem ? "degraded" : "healthy";
  if (path === "direct") return { health, label: "Direct" };
  if (path === "relayed") return { health, label: `Relayed by ${relay ?? "a voter"}` };
  if (path === "down") return { health: "failed", label: "Down" };
  if (path === "plain") return { health: "degraded", label: "Plain text" };
  return { health: "progressing", label: "Connecting" };
}
