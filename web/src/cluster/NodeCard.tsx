// One node on the cluster page: its state, its load and a square for each pod.
import type { Pod } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { NODES, PODS } from "../api/builtin";
import { links } from "../links";
import { podStatus } from "../pods/status";
import { Age, Badge, formatCount, formatDuration, Tag } from "../ui";
import type { Disks } from "./disks";
import { NodeActions } from "./NodeActions";
import { compareNames, type NodeRow, podName } from "./nodes";
import { DiskMeter, type Usage, UsageMeter } from "./NodeUsage";
import type { Member } from "./status";
import { tunnelState } from "./tunnels";

const MAX_SQUARES = 120;

interface NodeCardProps {
  row: NodeRow;
  usage?: Usage;
  disks?: Disks;
  pods?: readonly Pod[];
}

export function NodeCard({ row, usage, disks, pods }: NodeCardProps): VNode {
  const { name, node, role, state, member } = row;
  return (
    <article class="cluster-node" data-health={state.health} aria-label={`Node ${name}`}>
      <div class="row">
        <a class="cluster-node-name truncate" href={links.of(NODES, node)}>
          {name}
        </a>
        <Tag>{role}</Tag>
        {node.spec?.unschedulable && state.health !== "suspended" && <Tag>Cordoned</Tag>}
        <span class="grow" />
        <Badge health={state.health}>{state.label}</Badge>
      </div>
      <div class="muted small wrap">{state.detail ?? <Reachability member={member} row={row} />}</div>
      <div class="cluster-meters">
        <UsageMeter row={row} usage={usage} resource="cpu" />
        <UsageMeter row={row} usage={usage} resource="memory" />
        {disks && <DiskMeter disk={disks.nodes.get(name)} />}
      </div>
      {pods && <PodSquares pods={pods} isDown={state.isDown} />}
      <div class="row cluster-node-footer">
        {pods && <a href={links.of(NODES, node, { tab: "pods" })}>{formatCount(pods.length, "pod")}</a>}
        {member && member.state !== "alive" && (
          <span class="muted small">
            {member.state} for <Age time={member.since} />
          </span>
        )}
        <span class="grow" />
        <NodeActions small object={node} />
      </div>
    </article>
  );
}

function Reachability({ member, row }: { member?: Member; row: NodeRow }): VNode {
  const address = row.node.status?.addresses?.find(({ type }) => type === "InternalIP")?.address;
  const parts = [
    member && `gossip ${member.state}`,
    member?.roundTripMicros && `RTT ${formatDuration(member.roundTripMicros / 1000)}`,
    member && `load ${(member.loadMillicores / 1000).toFixed(1)}`,
    member?.tunnel && `WireGuard ${tunnelState(member.tunnel).label.toLowerCase()}`,
  ];
  return <>{[address, ...parts].filter(Boolean).join(" · ")}</>;
}

/** The squares are for the mouse. The link below them leads to the same pods as a table. */
function PodSquares({ pods, isDown }: { pods: readonly Pod[]; isDown?: boolean }): VNode {
  const shown = [...pods].sort((left, right) => compareNames(podName(left), podName(right))).slice(0, MAX_SQUARES);
  return (
    <div class="cluster-squares" aria-hidden="true">
      {shown.map((pod) => {
        // A node that is down cannot update the status of its pods.
        const { health, reason } = isDown ? { health: "unknown", reason: "Unknown" } : podStatus(pod);
        const title = `${podName(pod)}: ${reason}`;
        return (
          <a key={pod.metadata?.uid} href={links.of(PODS, pod)} data-health={health} title={title} tabIndex={-1} />
        );
      })}
      {pods.length > shown.length && <span class="muted small">+{pods.length - shown.length}</span>}
    </div>
  );
}
