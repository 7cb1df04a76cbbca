// Draws one application: its boxes in columns, and the edges between them. On a phone, CSS turns it into a list.
import { ChevronDown, ChevronUp } from "lucide-preact";
import type { Pod } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { isFinished } from "../pods/status";
import { Button, formatCount, HealthIcon, kindIcon, worstHealth } from "../ui";
import type { Application } from "./application";
import { needsAttention } from "./health";
import { type Box, type Edge, layOut, relatedBoxes } from "./layout";
import { revisionNumber } from "./revisions";
import { replicasOf } from "./rollout";
import { RolloutBar } from "./RolloutBar";
import type { Tier, Vertex } from "./vertex";
import { isKind, templateOf } from "./workload";

/** The relative widths of the columns, and of the gaps in which the edges run. */
const WIDTHS: Record<Tier, number> = { ingress: 15, service: 17, workload: 23, pod: 32, volume: 15 };
const GAP = 2.6;
const MAX_DOTS = 40;

export type Columns = Map<Tier, { left: number; width: number }>;
/** The address of a vertex's page, if its kind is known. */
export type LinkTo = (vertex: Vertex, tab?: string) => string | undefined;

/** Positions in percent. */
export function columnsFor(tiers: readonly Tier[]): Columns {
  // Two or three columns do not stretch over the whole page.
  const total = Math.max(
    tiers.reduce((sum, tier) => sum + WIDTHS[tier] + GAP, -GAP),
    70,
  );
  const columns: Columns = new Map();
  let left = 0;
  for (const tier of tiers) {
    columns.set(tier, { left: (left / total) * 100, width: (WIDTHS[tier] / total) * 100 });
    left += WIDTHS[tier] + GAP;
  }
  return columns;
}

interface TreeProps {
  application: Application;
  columns: Columns;
  linkTo: LinkTo;
  /** The ID of the workload whose actions are shown. */
  opened: string | undefined;
  onOpen: (id: string | undefined) => void;
}

export function Tree({ application, columns, linkTo, opened, onOpen }: TreeProps): VNode {
  const layout = useMemo(() => layOut(application), [application]);
  const [pointed, setPointed] = useState<string>();
  const related = layout.boxes.some(({ id }) => id === pointed) ? relatedBoxes(layout, pointed ?? "") : undefined;
  return (
    <div class="app-tree" style={{ "--height": `${layout.height}px` }}>
      <svg viewBox={`0 0 100 ${layout.height}`} preserveAspectRatio="none" aria-hidden="true">
        {layout.edges.map((edge) => (
          <path
            key={`${edge.from.id} ${edge.to.id}`}
            d={edgePath(edge, columns)}
            data-health={edge.to.omitted || !needsAttention(edge.to.vertex.health) ? undefined : edge.to.vertex.health}
            class={related?.has(edge.from.id) && related.has(edge.to.id) ? "is-related" : undefined}
          />
        ))}
      </svg>
      <ul class="plain-list">
        {layout.boxes.map((box) => (
          <li
            key={box.id}
            class={`app-box app-${box.tier}${related?.has(box.id) ? " is-related" : ""}`}
            aria-level={box.depth + 1}
            data-health={box.omitted ? undefined : box.vertex.health}
            data-missing={box.vertex.object ? undefined : ""}
            style={boxStyle(box, columns)}
            onPointerEnter={() => setPointed(box.id)}
            onPointerLeave={() => setPointed(undefined)}
            onFocusIn={() => setPointed(box.id)}
            onFocusOut={() => setPointed(undefined)}
          >
            {box.omitted ? (
              <Summary vertices={box.omitted} href={linkTo(box.vertex)} />
            ) : (
              <BoxContent box={box} edges={layout.edges} linkTo={linkTo} opened={opened} onOpen={onOpen} />
            )}
          </li>
        ))}
      </ul>
      {layout.isTruncated && <p class="muted small">This application has more objects than the tree shows.</p>}
    </div>
  );
}

function BoxContent(props: Pick<TreeProps, "linkTo" | "opened" | "onOpen"> & { box: Box; edges: Edge[] }): VNode {
  const { box, edges, linkTo, opened, onOpen } = props;
  const { vertex } = box;
  const { id, tier, kind, name, health, status, detail, object = {} } = vertex;
  const href = linkTo(vertex);
  const title = [`${kind} ${name}`, status, detail].filter(Boolean).join("\n");
  const Name = href ? "a" : "span";
  const heading = (
    <>
      <HealthIcon health={health} size={14} />
      <Name class="app-name truncate" href={href} title={title}>
        <span class="sr-only">{kind} </span>
        <bdi>{name}</bdi>
      </Name>
    </>
  );
  if (tier === "pod" || tier === "volume") {
    const isRoutine = status === "Running" || status === "Bound";
    return (
      <div class="app-line">
        {heading}
        <RevisionTag vertex={vertex} workload={edges.find(({ to }) => to === box)?.from.vertex} />
        <span class={health === "healthy" ? "app-status" : "app-status toned"}>{isRoutine ? detail : status}</span>
      </div>
    );
  }
  const replicas = replicasOf(object);
  const isOpen = opened === id;
  return (
    <>
      <div class="app-line">
        {heading}
        {tier === "workload" && detail && <span class="app-status app-optional">{detail}</span>}
        {templateOf(object) && (
          <Button
            variant="ghost"
            small
            icon={isOpen ? ChevronUp : ChevronDown}
            label={`Actions for ${kind} ${name}`}
            expanded={isOpen}
            onClick={() => onOpen(isOpen ? undefined : id)}
          />
        )}
      </div>
      <Caption vertex={vertex} />
      {replicas && replicas.updated < replicas.total && <RolloutBar replicas={replicas} />}
    </>
  );
}

/** The second line of a box. If space is short, a problem takes precedence over the details. */
function Caption({ vertex: { tier, kind, health, status, detail } }: { vertex: Vertex }): VNode {
  const Icon = kindIcon(kind);
  const isRoutine = health === "healthy" || health === "unknown";
  const prefix = tier === "workload" ? !needsAttention(health) && kind : isRoutine && detail;
  return (
    <div class="app-caption app-line">
      <Icon size={14} />
      <span class="truncate">
        {prefix}
        {prefix && status && " · "}
        <span class={isRoutine ? undefined : "toned"}>{status}</span>
      </span>
    </div>
  );
}

/** Shows a pod's revision while its Deployment has pods of several. */
function RevisionTag({ vertex: { via }, workload }: { vertex: Vertex; workload?: Vertex }): VNode | null {
  if (!via || !isKind(via, "ReplicaSet") || !workload?.children.some((pod) => pod.via && pod.via !== via)) return null;
  const number = revisionNumber(via);
  return number > 0 ? <span class="app-revision">rev {number}</span> : null;
}

function Summary({ vertices, href }: { vertices: Vertex[]; href?: string }): VNode {
  const isPod = vertices[0]?.tier === "pod";
  const live = vertices.filter(({ object }) => !isPod || !isFinished(object as Pod));
  const text = formatCount(vertices.length, isPod ? "more pod" : "more volume");
  return (
    <div class="app-line">
      <HealthIcon health={worstHealth(live.map(({ health }) => health))} size={14} />
      <a class="app-name nowrap" href={href}>
        {text}
      </a>
      <span class="app-dots" aria-hidden="true">
        {vertices.slice(0, MAX_DOTS).map(({ id, health }) => (
          <i key={id} data-health={health} />
        ))}
      </span>
    </div>
  );
}

function boxStyle({ tier, top, depth }: Box, columns: Columns): Record<string, string | number> {
  const { left = 0, width = 0 } = columns.get(tier) ?? {};
  return { "--left": `${left}%`, "--width": `${width}%`, "--top": `${top}px`, "--depth": depth };
}

/** Bends in the gap after its source, and runs straight through any column that it skips. */
function edgePath({ from, to }: Edge, columns: Columns): string {
  const { left = 0, width = 0 } = columns.get(from.tier) ?? {};
  const start = left + width;
  const end = columns.get(to.tier)?.left ?? start;
  const gapEnd = Math.min(...[...columns.values()].map((column) => (column.left > start ? column.left : end)));
  const middle = (start + gapEnd) / 2;
  const fromY = from.top + from.height / 2;
  const toY = to.top + to.height / 2;
  return `M${start} ${fromY}C${middle} ${fromY} ${middle} ${toY} ${gapEnd} ${toY}H${end}`;
}
