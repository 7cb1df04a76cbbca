// The cluster's own state, which only administrators can read: /shoal/v1/status and /shoal/v1/members.
import { useIsAdministrator } from "../api/access";
import { useFetch } from "../api/hooks";
import type { Loadable } from "../api/objects";
import type { PeerTunnel, TunnelReport } from "./tunnels";

const STATUS_INTERVAL_MS = 3000;
/** Gossip suspects a node after about a second. The response comes from the node's memory. */
const MEMBERS_INTERVAL_MS = 1000;

export type ClusterHealth = "healthy" | "degraded" | "noQuorum";
export type GossipState = "alive" | "suspect" | "dead" | "left";

export interface Replica {
  node: string;
  standing: "leader" | "voter" | "learner";
  /** Only the leader knows `matched` and `lag`, which count log entries. */
  matched: number | null;
  lag: number | null;
  /** Absent if the replica was not probed. */
  reachable?: boolean;
}

/** The scheduler or a controller, as placed on a voter. */
export interface Actor {
  name: string;
  node: string;
  /** Starts at 1 and grows with each move. */
  epoch: number;
  state: string;
  /** Consecutive failures. Null if the actor's node did not respond. */
  failures: number | null;
  queue: number | null;
  lastAction: { at: string; what: string } | null;
}

export interface Task {
  name: string;
  up: boolean;
  failing: boolean;
  restarts: number;
  lastFailure: string | null;
}

export interface NodeSummary {
  name: string;
  ready: boolean;
  whyNotReady: string | null;
  pressure: string[];
}

export interface BackupFile {
  time: string;
  node: string;
  path: string;
  sizeBytes: number;
  encrypted: boolean;
}

export interface BackupStatus {
  schedule: { directory: string; everySeconds: number; since: string } | null;
  lastSuccess: BackupFile | null;
  lastFailure: { time: string; node: string; message: string } | null;
  failuresTotal: number;
  files: number;
  /** Set if the schedule is failing or overdue. */
  problem: string | null;
}

export interface UncoveredVolume {
  /** `NAMESPACE/NAME`, or empty. */
  claim: string;
  volume: string;
  lastBackup: string | null;
}

/** `BackupCoverage` of src/plan/storage/coverage.rs. */
export interface BackupCoverage {
  total: number;
  excluded: number;
  missing: number;
  stale: number;
  maxAgeSeconds: number;
  scheduled: boolean;
  volumes: UncoveredVolume[];
}

/** `CopyReport` of src/plan/storage/copies/report.rs. Each list has at most 100 entries. */
export interface CopyReport {
  copied: number;
  waiting: number;
  /** The claims that have no copy because there is no other disk, or because copies are off. */
  single: string[];
  /** Why a volume has no recent copy, by volume. */
  problems: Record<string, string>;
  /** The claims that can be rescued, by the node that is down. */
  stranded: Record<string, string[]>;
  /** Describes each rescued volume whose former node has returned. */
  returned: string[];
}

/** `StatusReport` of src/plan/cluster/status.rs. */
export interface ClusterStatus {
  /** `reasons` has one sentence for each problem, the most severe first. */
  verdict: { health: ClusterHealth; reasons: string[] };
  /** The responding node. `tasks`, `disk` and `revision` are its own. */
  me: string;
  api: string;
  kubernetesVersion: string;
  term: number;
  revision: number;
  leader: string | null;
  contact: { state: "confirmed" | "unconfirmed" } | { state: "lost"; seconds: number };
  changingVoters: boolean;
  featureLevel: { cluster: number; release: number };
  replicas: Replica[];
  workers: number;
  disk: { syncP99Micros: number; full: boolean };
  actors: Actor[];
  tasks: Task[];
  alarms: string[];
  nodes: NodeSummary[];
  members: Partial<Record<GossipState, number>>;
  /** By phase. */
  pods: Partial<Record<string, number>>;
  backups: BackupStatus | null;
  /** Absent if the cluster has no local volumes. */
  volumeBackups?: BackupCoverage;
  /** Absent if the cluster has no local volumes, or if the leader does not respond. */
  volumeCopies?: CopyReport;
  /** The automatic backups of each replica that responds, oldest first. */
  automaticBackups?: { node: string; files: BackupFile[]; problem: string | null }[];
  /** Describes the volumes with data that no backup saves. */
  unsavedVolumes?: string[];
  /** The public keys that backups are encrypted for. */
  backupRecipients: string[];
  restoring: boolean;
  /** Warnings about the encryption of pod traffic. */
  network?: string[];
}

export interface Member {
  name: string;
  state: GossipState;
  since: string;
  role: string;
  zone: string;
  version: string;
  addresses: string[];
  /** From the responding node. */
  roundTripMicros: number | null;
  capacityMillicores: number;
  /** The load average, in thousandths. */
  loadMillicores: number;
  /** The path from the responding node. Absent if encryption is off. */
  tunnel?: PeerTunnel;
}

export interface Members {
  me: string;
  items: Member[];
}

/** State that only one node knows. The leader's `replicas` have the replication lag. */
export interface MemberReport {
  tasks: Task[];
  replicas: Replica[];
}

/** Loads nothing for users who are not administrators. A change of `version` reloads at once. */
export function useClusterStatus(version?: unknown): Loadable<ClusterStatus> {
  const path = useIsAdministrator() ? "/shoal/v1/status" : null;
  return useFetch<ClusterStatus>(path, { everyMs: STATUS_INTERVAL_MS, version });
}

/** The gossip members, as the responding node sees them. Loads nothing for users who are not administrators. */
export function useMembers(): Loadable<Members> {
  return useFetch<Members>(useIsAdministrator() ? "/shoal/v1/members" : null, { everyMs: MEMBERS_INTERVAL_MS });
}

/** Requires an administrator. Without a node, it loads nothing. */
export function useMemberReport(node: string | null): Loadable<MemberReport> {
  const path = node ? `/shoal/v1/members/${encodeURIComponent(node)}/report` : null;
  return useFetch<MemberReport>(path, { everyMs: STATUS_INTERVAL_MS });
}

/** Requires an administrator. */
export function useTunnels(node: string): Loadable<TunnelReport> {
  const path = `/shoal/v1/members/${encodeURIComponent(node)}/tunnels`;
  return useFetch<TunnelReport>(path, { everyMs: STATUS_INTERVAL_MS });
}
