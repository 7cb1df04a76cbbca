// The tabs and actions of a Node's page.
import type { Node, Pod } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { useCan, useIsAdministrator } from "../api/access";
import { NODE_HISTORIES, PODS } from "../api/builtin";
import { useList } from "../api/hooks";
import { UsageCharts } from "../charts/UsageCharts";
import { links } from "../links";
import { PodTable } from "../pods/PodTable";
import { Conditions, Metadata } from "../resources/Metadata";
import type { ObjectProps, ObjectView } from "../resources/view";
import { Age, Async, Badge, Card, Empty, type Fact, Facts, Tag } from "../ui";
import "./cluster.css";
import { useDisks } from "./disks";
import { NodeActions } from "./NodeActions";
import { type NodeRow, nodeRows, nodeState } from "./nodes";
import { DiskMeter, UsageMeter, useNodeUsage } from "./NodeUsage";
import { onNode } from "./operations";
import { useClusterStatus, useMembers } from "./status";
import { TunnelCard } from "./TunnelCard";

export const nodeView: ObjectView<Node> = {
  tabs: [
    { id: "overview", label: "Overview", Component: NodeOverview },
    { id: "pods", label: "Pods", Component: NodePods },
  ],
  Status: NodeStatus,
  Actions: ({ object }) => <NodeActions object={object} />,
};

function NodeStatus({ object }: ObjectProps<Node>): VNode {
  const member = useMembers().data?.items.find(({ name }) => name === object.metadata?.name);
  const { health, label, detail } = nodeState(object, member);
  return (
    <Badge health={health} title={detail}>
      {label}
    </Badge>
  );
}

function NodeOverview(props: ObjectProps<Node>): VNode | null {
  const [row] = nodeRows([props.object], useMembers().data?.items, useClusterStatus().data);
  const usage = useNodeUsage().get(row?.name ?? "");
  const disks = useDisks(row && !row.state.isDown ? [row.name] : []);
  const hasHistory = useCan("get", NODE_HISTORIES, { name: row?.name });
  const hasTunnels = useIsAdministrator() && Boolean(props.object.metadata?.annotations?.["shoal.dev/wireguard"]);
  if (!row) return null;
  return (
    <>
      <div class="grid">
        <Card title="Membership">
          <Facts items={membershipFacts(row)} />
        </Card>
        <Card title="Host">
          <div class="stack">
            <div class="cluster-meters">
              <UsageMeter row={row} usage={usage} resource="cpu" />
              <UsageMeter row={row} usage={usage} resource="memory" />
              {disks && <DiskMeter disk={disks.nodes.get(row.name)} />}
            </div>
            <Facts items={hostFacts(row.node)} />
          </div>
        </Card>
      </div>
      {hasTunnels && <TunnelCard node={row.name} />}
      {hasHistory && <UsageCharts of="node" name={row.name} />}
      <Conditions {...props} />
      <Metadata {...props} />
    </>
  );
}

function membershipFacts({ name, node, role, zone, member }: NodeRow): Fact[] {
  const addresses = node.status?.addresses?.filter(({ type }) => type !== "Hostname").map(({ address }) => address);
  const taints = (node.spec?.taints ?? []).map(({ key, value, effect }) => (
    <Tag>{`${key}${value ? `=${value}` : ""}:${effect}`}</Tag>
  ));
  const gossip = member && (
    <>
      {member.state} for <Age time={member.since} />
    </>
  );
  return [
    ["Role", role],
    ["Zone", zone],
    ["Gossip", gossip],
    ["Addresses", <span class="mono">{addresses?.join(", ")}</span>],
    ["Pod range", node.spec?.podCIDRs && <span class="mono">{node.spec.podCIDRs.join(", ")}</span>],
    ["Taints", taints.length > 0 ? <div class="row">{taints}</div> : "None"],
    ["Controllers", member && <a href={links.cluster("control-plane", { node: name })}>Show controllers and tasks</a>],
  ];
}

function hostFacts({ status }: Node): Fact[] {
  const info = status?.nodeInfo;
  return [
    ["System", [info?.osImage, info?.architecture].filter(Boolean).join(", ")],
    ["Kernel", info?.kernelVersion],
    ["Runtime", info?.containerRuntimeVersion],
    ["Kubernetes", info?.kubeletVersion],
    ["Pod limit", status?.allocatable?.pods],
  ];
}

function NodePods({ object }: ObjectProps<Node>): VNode {
  const pods = useList<Pod>(PODS, { fieldSelector: onNode(object) });
  const reason = object.spec?.unschedulable ? "Uncordon it to accept pods." : "The scheduler has placed none here.";
  return (
    <Card flush>
      <Async value={pods} empty={<Empty title="No pods on this node">{reason}</Empty>}>
        {(all) => <PodTable pods={all} />}
      </Async>
    </Card>
  );
}
