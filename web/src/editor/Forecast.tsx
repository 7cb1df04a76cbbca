// The effect of a change on pods, as `shoal plan` predicts it.
import type { VNode } from "preact";
import type { Loadable } from "../api/objects";
import { Badge, type Column, formatCount, type Health, Loading, Notice, Table } from "../ui";
import type { PodForecast } from "./review";

type Row = PodForecast["changes"][number];

/** The server writes this instead of a node, followed by the scheduler's reason. */
const NO_NODE = /(^|-> )none(: |$)/;

const COLUMNS: Column<Row>[] = [
  { header: "Pod", cell: ({ pod }) => pod },
  {
    header: "Would be",
    cell: (row) => (
      <Badge plain health={healthOf(row)}>
        {row.change}
      </Badge>
    ),
  },
  { header: "Node", wrap: true, cell: ({ node }) => node.replace(NO_NODE, "$1No node$2").replace(" -> ", " → ") },
];

export function Forecast({ forecast: { data, error, loading } }: { forecast: Loadable<PodForecast> }): VNode {
  const rows = data?.changes ?? [];
  const unschedulable = rows.filter(staysPending).length;
  const isUnaffected = !loading && !error && rows.length === 0 && !data?.evictedElsewhere && data?.settled !== false;
  return (
    <section class="review-forecast stack tight" aria-label="Effect on pods">
      <div class="row">
        <h3>Effect on pods</h3>
        <span class="muted">{isUnaffected ? "No pod would change." : countChanges(rows)}</span>
      </div>
      {loading && <Loading label="Planning" />}
      {error && (
        <Notice health="degraded" title="The effect on pods is unknown">
          {error.message}
        </Notice>
      )}
      {unschedulable > 0 && <Notice health="degraded">{formatCount(unschedulable, "pod")} would stay pending.</Notice>}
      {data && data.evictedElsewhere > 0 && (
        <Notice health="degraded">
          {formatCount(data.evictedElsewhere, "pod")} in other namespaces would be evicted.
        </Notice>
      )}
      {data?.settled === false && <Notice>The plan reached its size limit. More pods would change.</Notice>}
      {rows.length > 0 && (
        <div class="review-table">
          <Table label="Pods" columns={COLUMNS} rows={rows} />
        </div>
      )}
    </section>
  );
}

/** One line for the dialog's footer, because a long diff pushes the forecast out of view. */
export function ForecastSummary({ forecast }: { forecast?: PodForecast }): VNode | null {
  const { changes = [], evictedElsewhere = 0 } = forecast ?? {};
  const pending = changes.filter(staysPending).length;
  const parts = [
    countChanges(changes),
    evictedElsewhere > 0 && `${evictedElsewhere} evicted elsewhere`,
    pending > 0 && `${pending} pending`,
  ];
  const text = parts.filter(Boolean).join(", ");
  const isHarmful = evictedElsewhere > 0 || changes.some((row) => healthOf(row) === "degraded");
  return text ? (
    <span class="toned" data-health={isHarmful ? "degraded" : "unknown"}>
      Pods: {text}
    </span>
  ) : null;
}

function countChanges(rows: readonly Row[]): string {
  const kinds = [...new Set(rows.map(({ change }) => change))];
  return kinds.map((kind) => `${rows.filter(({ change }) => change === kind).length} ${kind}`).join(", ");
}

function staysPending({ change, node }: Row): boolean {
  return change !== "deleted" && change !== "evicted" && NO_NODE.test(node);
}

function healthOf(row: Row): Health {
  if (row.change === "evicted" || staysPending(row)) return "degraded";
  if (row.change === "deleted") return "unknown";
  return row.change === "created" || row.change === "scheduled" ? "healthy" : "progressing";
}
