// The tabs of a pod's page.
import type { Pod } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import type { ObjectProps, ObjectView } from "../resources/view";
import { Badge, useNow } from "../ui";
import { Logs } from "./Logs";
import { PodOverview } from "./PodOverview";
import { podStatus } from "./status";
import { TerminalTab } from "./terminal/TerminalTab";

export const podView: ObjectView<Pod> = {
  tabs: [
    { id: "overview", label: "Overview", Component: PodOverview },
    { id: "logs", label: "Logs", Component: LogsTab },
    { id: "terminal", label: "Terminal", Component: TerminalTab },
  ],
  Status,
};

function LogsTab({ object }: ObjectProps<Pod>): VNode {
  const pods = useMemo(() => [object], [object]);
  return <Logs pods={pods} />;
}

function Status({ object }: ObjectProps<Pod>): VNode {
  const { health, reason } = podStatus(object, useNow(5));
  return <Badge health={health}>{reason === "Running" && health !== "healthy" ? "Running, not ready" : reason}</Badge>;
}
