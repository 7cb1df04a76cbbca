// The WireGuard paths from one node to the others.
import type { VNode } from "preact";
import { NODES } from "../api/builtin";
import { links } from "../links";
import { Age, Async, Badge, Card, type Column, Empty, InlineCode, MISSING, Notice, Table } from "../ui";
import { useTunnels } from "./status";
import { type TunnelRow, tunnelRows } from "./tunnels";

const COLUMNS: Column<TunnelRow>[] = [
  { header: "Node", cell: ({ node }) => <a href={links.object(NODES, undefined, node)}>{node}</a> },
  {
    header: "Path",
    cell: ({ health, label }) => (
      <Badge plain health={health}>
        {label}
      </Badge>
    ),
  },
  {
    header: "Last handshake",
    cell: ({ lastHandshake }) => (lastHandshake ? <Age ago time={lastHandshake * 1000} /> : MISSING),
  },
  { header: "MTU", align: "right", cell: ({ mtu }) => mtu },
  { header: "Endpoint", wideOnly: true, cell: ({ endpoint }) => endpoint ?? MISSING },
  { header: "Problem", wrap: true, cell: ({ problem }) => (problem ? <InlineCode text={problem} /> : MISSING) },
];

export function TunnelCard({ node }: { node: string }): VNode {
  const report = useTunnels(node);
  // The last report of a node that is down would show its paths as working.
  const current = report.error ? { ...report, data: undefined } : report;
  const { data } = current;
  const subtitle = data && [data.implementation, `UDP port ${data.port}`, `stage ${data.stage}`].filter(Boolean);
  return (
    <Card flush title="WireGuard paths" subtitle={subtitle?.join(" · ")}>
      {data?.problem && (
        <Notice health="failed">
          <InlineCode text={data.problem} />
        </Notice>
      )}
      <Async value={current}>
        {({ peers }) => (
          <Table
            label="WireGuard paths"
            columns={COLUMNS}
            rows={tunnelRows(peers)}
            rowKey={(row) => row.node}
            empty={<Empty title="No other node">A path appears when another node has joined.</Empty>}
          />
        )}
      </Async>
    </Card>
  );
}
