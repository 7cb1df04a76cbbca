// The cluster page. Users who are not administrators get the tabs that their permissions allow.
import { Plus } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useState } from "preact/hooks";
import { useAdministrator, usePermission } from "../api/access";
import { NODES } from "../api/builtin";
import { links } from "../links";
import { Async, Badge, Button, InlineCode, Loading, Notice, Page, Tabs } from "../ui";
import { BackupsTab } from "./BackupsTab";
import "./cluster.css";
import { ControlPlaneTab } from "./ControlPlaneTab";
import { JoinDialog } from "./JoinDialog";
import { NodesTab } from "./NodesTab";
import { type ClusterStatus, useClusterStatus } from "./status";
import { TraceTab } from "./TraceTab";

const VERDICTS = {
  healthy: { health: "healthy", label: "Healthy" },
  degraded: { health: "degraded", label: "Degraded" },
  noQuorum: { health: "failed", label: "No quorum" },
} as const;

export function ClusterPage(): VNode {
  const administrator = useAdministrator();
  const isAdministrator = administrator.data ?? false;
  const canListNodes = usePermission("list", NODES);
  const status = useClusterStatus();
  const { query, route } = useLocation();
  const [isJoining, setJoining] = useState(false);
  const tabs = [
    { id: "nodes", label: "Nodes", isShown: isAdministrator || canListNodes },
    { id: "control-plane", label: "Control plane", isShown: isAdministrator },
    { id: "trace", label: "Network trace", isShown: true },
    { id: "backups", label: "Backups", isShown: isAdministrator },
  ].filter(({ isShown }) => isShown);
  const tab = (tabs.find(({ id }) => id === query.tab) ?? tabs[0])?.id ?? "";
  const verdict = status.data && (VERDICTS[status.data.verdict.health] ?? VERDICTS.degraded);
  if (!administrator.loading && canListNodes !== undefined && tabs.length === 1)
    return (
      <Page title="Network trace">
        <TraceTab />
      </Page>
    );
  const addNode = (
    <Button icon={Plus} onClick={() => setJoining(true)}>
      Add node
    </Button>
  );
  return (
    <Page
      title="Cluster"
      badge={verdict && <Badge health={verdict.health}>{verdict.label}</Badge>}
      subtitle={status.data && `Kubernetes ${status.data.kubernetesVersion} · as seen by ${status.data.me}`}
      actions={isAdministrator && addNode}
    >
      {administrator.loading || canListNodes === undefined ? (
        <Loading />
      ) : (
        <Tabs label="Cluster" tabs={tabs} selected={tab} onSelect={(id) => route(links.cluster(id), true)}>
          {tab !== "trace" && status.data && <Problems status={status.data} />}
          {tab === "nodes" && <NodesTab status={status.data} />}
          {tab === "control-plane" && <Async value={status}>{(data) => <ControlPlaneTab status={data} />}</Async>}
          {tab === "trace" && <TraceTab />}
          {tab === "backups" && <Async value={status}>{(data) => <BackupsTab status={data} />}</Async>}
        </Tabs>
      )}
      {isJoining && <JoinDialog onClose={() => setJoining(false)} />}
    </Page>
  );
}

function Problems({ status: { verdict, network = [] } }: { status: ClusterStatus }): VNode | null {
  const reasons = [...verdict.reasons, ...network];
  if (reasons.length === 0) return null;
  return (
    <Notice health={verdict.health === "noQuorum" ? "failed" : "degraded"}>
      <ul class="plain-list cluster-reasons">
        {reasons.map((reason) => (
          <li key={reason}>
            <InlineCode text={reason} />
          </li>
        ))}
      </ul>
    </Notice>
  );
}
