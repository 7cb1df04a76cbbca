// One timeline for a workload, a node or a pod: usage, changes, events, restarts and logs, deleted pods included.
import { History } from "lucide-preact";
import { Fragment, type VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { useCan } from "../api/access";
import { NODE_HISTORIES, PODS, WORKLOAD_HISTORIES } from "../api/builtin";
import { UsageCharts } from "../charts/UsageCharts";
import { DeletedLogs } from "../pods/DeletedLogs";
import { filterLines, searchPattern } from "../pods/logs/lines";
import { type DeletedPod, sourceColumn } from "../pods/logs/sources";
import type { ObjectProps } from "../resources/view";
import {
  Button,
  Card,
  Checkbox,
  Dialog,
  Empty,
  formatCount,
  formatTime,
  Loading,
  Notice,
  SearchField,
  Segmented,
  useNow,
  useQueryParameter,
} from "../ui";
import type { Entry } from "./entries";
import { entryMatches, type Row, timelineRows } from "./rows";
import { type RowContext, TimelineRow } from "./TimelineRow";
import { type TimelineData, useEntries } from "./useEntries";
import { EXCERPT_LINES, excerptSources, MAX_EXCERPTS, useExcerpts } from "./useExcerpts";
import "./timeline.css";

const ROWS_PER_PAGE = 100;
/** The charts use the same query parameter and values. */
const RANGES = [
  { value: "15m", label: "15 min", seconds: 900 },
  { value: "1h", label: "1 hour", seconds: 3600 },
  { value: "24h", label: "24 hours", seconds: 86_400 },
  { value: "7d", label: "7 days", seconds: 604_800 },
];
const FILTERS = { change: "Changes", event: "Events", restart: "Restarts", deletion: "Deleted pods", logs: "Logs" };

export function Timeline(props: ObjectProps): VNode {
  const data = useEntries(props);
  return (
    <>
      {data.gaps.length > 0 && (
        <Notice health="degraded" title="The timeline is incomplete">
          {data.gaps.join(" ")}
        </Notice>
      )}
      <div class="timeline-page">
        <Activity kind={props.resource.kind} namespace={props.object.metadata?.namespace} data={data} />
        <Usage {...props} entries={data.entries} />
      </div>
    </>
  );
}

function Usage({ resource: { kind }, object, entries }: ObjectProps & { entries: readonly Entry[] }): VNode | null {
  const { namespace, name = "", ownerReferences = [] } = object.metadata ?? {};
  const of = kind === "Pod" ? "pod" : kind === "Node" ? "node" : "workload";
  const mayRead = useCan("get", of === "node" ? NODE_HISTORIES : WORKLOAD_HISTORIES, { namespace });
  // The pods of a Deployment or a CronJob count for that, so its ReplicaSets and Jobs have no history.
  const isPart = of === "workload" && ownerReferences.some((owner) => ["Deployment", "CronJob"].includes(owner.kind));
  if (!mayRead || isPart) return null;
  const markers = entries
    .filter(({ type }) => type === "change" || type === "restart")
    .map(({ time, title, subject, actor }) => ({
      time,
      label: `${title}: ${subject.name}${actor ? `, by ${actor}` : ""}`,
    }));
  const historyName = of === "workload" ? `${kind.toLowerCase()}.${name}` : name;
  return <UsageCharts of={of} namespace={namespace} name={historyName} markers={markers} />;
}

function Activity({ kind, namespace, data }: { kind: string; namespace?: string; data: TimelineData }): VNode {
  const [range, setRange] = useQueryParameter("range", "1h");
  const [search, setSearch] = useQueryParameter("search");
  // The logs of all pods on a node are rarely related to each other.
  const [hidden, setHidden] = useQueryParameter("hide", kind === "Node" ? "logs" : "");
  const [deletedPod, setDeletedPod] = useState<DeletedPod>();
  const start = useNow(30) - (RANGES.find(({ value }) => value === range)?.seconds ?? 3600) * 1000;
  const showsLogs = useCan("get", PODS, { namespace, subresource: "log" }) && !hidden.includes("logs");
  const recent = data.deletedPods.filter(({ deletionTimestamp }) => Date.parse(deletionTimestamp) >= start);
  const sources = showsLogs ? excerptSources(data.pods, recent) : [];
  const excerpts = useExcerpts(sources);
  const pattern = useMemo(() => searchPattern(search), [search]);
  const entries = data.entries.filter(
    (entry) => !hidden.includes(entry.type) && (!pattern || entryMatches(entry, pattern)),
  );
  const inRange = entries.filter(({ time }) => time >= start);
  const rows = timelineRows(
    inRange,
    filterLines(excerpts.lines, pattern).filter(({ time }) => time >= start),
    kind,
  );
  const labels = [...new Set(sources.slice(0, MAX_EXCERPTS).map(({ label }) => label))].sort();
  const toggle = (type: string, isShown: boolean): void =>
    setHidden(
      Object.keys(FILTERS)
        .filter((other) => (other === type ? !isShown : hidden.includes(other)))
        .join() || "none",
    );
  const notes = [
    entries.length > inRange.length &&
      `${formatCount(entries.length - inRange.length, "entry is", "entries are")} older than this range.`,
    data.changesSince && `The change log starts at ${formatTime(data.changesSince)}; earlier changes may be missing.`,
    sources.length > 0 && `Logs show the last ${EXCERPT_LINES} lines of each container.`,
    sources.length > MAX_EXCERPTS && `${MAX_EXCERPTS} of ${sources.length} logs are included.`,
    excerpts.failures > 0 && `${formatCount(excerpts.failures, "log")} failed to load.`,
  ].filter(Boolean);
  return (
    <Card
      flush
      title="Timeline"
      actions={<Segmented label="Range of the timeline" options={RANGES} value={range} onChange={setRange} />}
    >
      <div class="timeline-filters row">
        <SearchField label="Search the timeline" value={search} onChange={setSearch} />
        {Object.entries(FILTERS).map(([type, label]) => (
          <Checkbox
            key={type}
            label={label}
            checked={!hidden.includes(type)}
            onChange={(isShown) => toggle(type, isShown)}
          />
        ))}
      </div>
      {data.loading ? (
        <Loading />
      ) : (
        <Rows rows={rows} context={{ kind, pattern, sources: sourceColumn(labels), onDeletedLog: setDeletedPod }} />
      )}
      {notes.length > 0 && <p class="timeline-notes muted small">{notes.join(" ")}</p>}
      {deletedPod && (
        <Dialog wide title={`Log of the deleted pod ${deletedPod.name}`} onClose={() => setDeletedPod(undefined)}>
          <DeletedLogs pod={deletedPod} />
        </Dialog>
      )}
    </Card>
  );
}

function Rows({ rows, context }: { rows: Row[]; context: RowContext }): VNode {
  const [limit, setLimit] = useState(ROWS_PER_PAGE);
  if (rows.length === 0)
    return (
      <Empty icon={History} title="Nothing in this range">
        Select a longer range, or change the search and the filters.
      </Empty>
    );
  const dayOf = (row: Row | undefined) => new Date(row?.time ?? Date.now()).toDateString();
  return (
    <div class="timeline">
      <ol class="plain-list" aria-label="Entries, newest first">
        {rows.slice(0, limit).map((row, index) => (
          <Fragment key={row.key}>
            {dayOf(row) !== dayOf(rows[index - 1]) && (
              <li class="timeline-day">{new Date(row.time).toLocaleDateString(undefined, { dateStyle: "full" })}</li>
            )}
            <TimelineRow row={row} context={context} />
          </Fragment>
        ))}
      </ol>
      {rows.length > limit && <Button onClick={() => setLimit(limit + ROWS_PER_PAGE)}>Show older entries</Button>}
    </div>
  );
}
