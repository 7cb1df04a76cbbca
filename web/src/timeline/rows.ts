// Orders a timeline, newest first, and folds the routine events and log lines between two notable entries.
import type { LogLine } from "../pods/logs/lines";
import type { Entry } from "./entries";

/** The usual order of cause and effect, for entries of the same second. */
const CAUSAL_ORDER = ["change", "event", "restart", "warning", "deletion"];
/** A controller reports these for every step of a rollout. */
const ROUTINE_REASONS = /^(ScalingReplicaSet|SuccessfulCreate|SuccessfulDelete|SawCompletedJob)\b/;

export type Row = { key: string; time: number } & (
  | { type: "entry"; entry: Entry }
  /** Newest first. */
  | { type: "routine"; entries: Entry[] }
  /** Oldest first, as in a log. */
  | { type: "logs"; lines: LogLine[] }
);

/** `kind` is that of the timeline's object. Normal events of its pods and other members are routine. */
export function timelineRows(entries: readonly Entry[], lines: readonly LogLine[], kind: string): Row[] {
  const order = ({ type, health }: Entry) => CAUSAL_ORDER.indexOf(type === "event" && health ? "warning" : type);
  // The sort is stable, so the reversal lists the later of two equal entries first.
  const sorted = entries.toSorted((left, right) => left.time - right.time || order(left) - order(right));
  const pending = lines.toSorted((left, right) => left.time - right.time);
  const rows: Row[] = [];
  let routine: Entry[] = [];
  let nextLine = 0;
  const fold = (until: number): void => {
    // A group is named after the entry before it, so that it stays expanded while it grows.
    const after = rows.at(-1)?.key ?? "";
    const firstLine = nextLine;
    while ((pending[nextLine]?.time ?? Infinity) < until) nextLine += 1;
    const lines = pending.slice(firstLine, nextLine);
    const newest = routine.at(-1);
    const groups: Row[] = [];
    if (newest && routine.length === 1)
      groups.push({ key: newest.key, time: newest.time, type: "entry", entry: newest });
    else if (newest)
      groups.push({ key: `routine ${after}`, time: newest.time, type: "routine", entries: routine.reverse() });
    if (lines.length > 0) groups.push({ key: `logs ${after}`, time: lines.at(-1)?.time ?? 0, type: "logs", lines });
    rows.push(...groups.sort((left, right) => Math.floor(left.time / 1000) - Math.floor(right.time / 1000)));
    routine = [];
  };
  for (const entry of sorted) {
    if (isRoutine(entry, kind)) routine.push(entry);
    else {
      fold(entry.time);
      rows.push({ key: entry.key, time: entry.time, type: "entry", entry });
    }
  }
  fold(Infinity);
  return rows.reverse();
}

export function entryMatches({ title, subject, message, actor, fields = [] }: Entry, pattern: RegExp): boolean {
  const values = fields.flatMap(({ path, before, after }) => [path, before, after]);
  return [title, subject.name, message, actor, ...values].some((text) => text && pattern.test(text));
}

function isRoutine({ type, title, health, subject }: Entry, kind: string): boolean {
  if (type !== "event" || health) return false;
  return subject.kind === kind ? ROUTINE_REASONS.test(title) : subject.kind !== "HorizontalPodAutoscaler";
}
