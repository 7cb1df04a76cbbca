// One row of a timeline: an entry, a group of routine events, or a group of log lines.
import { Activity, type LucideIcon, Pencil, RotateCcw, ScrollText, Trash2, TriangleAlert } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { AUTOSCALERS, JOBS, PODS, REPLICA_SETS } from "../api/builtin";
import { links } from "../links";
import type { LogLine } from "../pods/logs/lines";
import { LogRow } from "../pods/logs/LogRow";
import type { DeletedPod, SourceColumn } from "../pods/logs/sources";
import { LongText } from "../resources/LongText";
import { formatClock, formatCount, formatTime } from "../ui";
import type { Entry, FieldChange, Subject } from "./entries";
import type { Row } from "./rows";

const FOLDED_LINES = 3;
/** The number of lines or events that one click reveals. */
const STEP = 100;
const MAX_REASONS = 3;
const MAX_MESSAGE_LENGTH = 400;
const ICONS: Record<Entry["type"] | "routine" | "logs", LucideIcon> = {
  change: Pencil,
  event: Activity,
  restart: RotateCcw,
  deletion: Trash2,
  routine: Activity,
  logs: ScrollText,
};

export interface RowContext {
  /** The kind of the timeline's object, whose name the rows omit. */
  kind: string;
  sources?: SourceColumn;
  pattern?: RegExp;
  onDeletedLog: (pod: DeletedPod) => void;
}

export function TimelineRow({ row, context }: { row: Row; context: RowContext }): VNode {
  const type = row.type === "entry" ? row.entry.type : row.type;
  const health = row.type === "entry" ? row.entry.health : undefined;
  const Icon = type === "event" && health ? TriangleAlert : ICONS[type];
  return (
    <li class="timeline-row" data-health={health ?? (type === "change" ? "progressing" : "unknown")}>
      <time class="muted small numeric" dateTime={new Date(row.time).toISOString()} title={formatTime(row.time)}>
        {formatClock(row.time)}
      </time>
      <span class="timeline-icon">
        <Icon size={13} />
      </span>
      <div class="timeline-body">
        {row.type === "entry" && <EntryBody entry={row.entry} context={context} />}
        {row.type === "routine" && <RoutineEvents entries={row.entries} />}
        {row.type === "logs" && <LogLines lines={row.lines} context={context} />}
      </div>
    </li>
  );
}

function EntryBody({ entry, context }: { entry: Entry; context: RowContext }): VNode {
  const { title, subject, health, actor, message, fields = [], log, deletedPod } = entry;
  return (
    <>
      <div class="timeline-title">
        <strong class={health && "toned"}>{title}</strong>
        {subject.kind !== context.kind && <SubjectLink {...subject} />}
        {context.kind === "Node" && subject.namespace && <span class="muted">in {subject.namespace}</span>}
        {actor && <span class="muted">by {actor}</span>}
        {log && (
          <a class="pod-link small" href={links.object(PODS, subject.namespace, subject.name, { tab: "logs", ...log })}>
            Read its log
          </a>
        )}
        {deletedPod && context.kind !== "Node" && <span class="muted">from {deletedPod.node}</span>}
        {deletedPod && (
          <button type="button" class="pod-link small" onClick={() => context.onDeletedLog(deletedPod)}>
            Read its log
          </button>
        )}
      </div>
      {fields.length > 0 && <Fields fields={fields} />}
      {message && (
        <div class="muted">
          <LongText text={message} limit={MAX_MESSAGE_LENGTH} />
        </div>
      )}
    </>
  );
}

function SubjectLink({ kind, namespace, name }: Subject): VNode {
  const resource = [PODS, REPLICA_SETS, JOBS, AUTOSCALERS].find((resource) => resource.kind === kind);
  const text = `${kind} ${name}`;
  return resource && name && namespace ? (
    <a href={links.object(resource, namespace, name)}>{text}</a>
  ) : (
    <span>{text}</span>
  );
}

function Fields({ fields }: { fields: FieldChange[] }): VNode {
  return (
    <ul class="timeline-fields plain-list mono">
      {fields.map(({ path, before, after }) => (
        <li key={path}>
          {path} {before !== null && <del data-health="failed">{before}</del>}
          {before !== null && after !== null && " → "}
          {after !== null && <ins data-health="healthy">{after}</ins>}
        </li>
      ))}
    </ul>
  );
}

function RoutineEvents({ entries }: { entries: Entry[] }): VNode {
  const [limit, setLimit] = useState(0);
  const reasons = [...new Set(entries.map(({ title }) => title.replace(/ ×\d+$/, "")).reverse())];
  return (
    <>
      <div class="timeline-title">
        <span class="muted">
          {formatCount(entries.length, "routine event")}: {reasons.slice(0, MAX_REASONS).join(", ")}
          {reasons.length > MAX_REASONS && ", …"}
        </span>
        <FoldButton total={entries.length} folded={0} limit={limit} onLimit={setLimit} />
      </div>
      <ul class="plain-list small">
        {entries.slice(0, limit).map(({ key, time, title, subject, message = "" }) => (
          <li key={key} class="timeline-title">
            <span class="muted numeric">{formatClock(time)}</span>
            <strong>{title}</strong>
            <SubjectLink {...subject} />
            <span class="muted">{message.slice(0, MAX_MESSAGE_LENGTH)}</span>
          </li>
        ))}
      </ul>
    </>
  );
}

function LogLines({ lines, context: { sources, pattern } }: { lines: LogLine[]; context: RowContext }): VNode {
  const [limit, setLimit] = useState(FOLDED_LINES);
  return (
    <>
      <div class="timeline-title">
        <span class="muted">{formatCount(lines.length, "log line")}</span>
        <FoldButton total={lines.length} folded={FOLDED_LINES} limit={limit} onLimit={setLimit} />
      </div>
      <div class="timeline-log log-lines" tabIndex={0}>
        {lines.slice(-limit).map((line) => (
          <LogRow showTime line={line} pattern={pattern} source={sources?.of(line.source)} />
        ))}
      </div>
    </>
  );
}

interface FoldProps {
  total: number;
  folded: number;
  limit: number;
  onLimit: (limit: number) => void;
}

/** One button for both directions, so that it keeps the focus. */
function FoldButton({ total, folded, limit, onLimit }: FoldProps): VNode | null {
  if (total <= folded) return null;
  const hidden = total - limit;
  return (
    <button type="button" class="pod-link small" onClick={() => onLimit(hidden > 0 ? limit + STEP : folded)}>
      {hidden > STEP ? `Show ${STEP} more` : hidden > 0 ? "Show all" : "Show less"}
    </button>
  );
}
