// Turns two texts into the rows of a unified diff.
import { diffLines } from "diff";

const CONTEXT_LINES = 3;
/** The search is quadratic in this number. Beyond it, the diff replaces the whole text. */
const MAX_EDIT_LENGTH = 2000;

export interface DiffLine {
  change: "added" | "removed" | "none";
  text: string;
  /** The line numbers, from 1. */
  before?: number;
  after?: number;
}

/** A run of unchanged lines that the user can expand. */
export interface DiffGap {
  lines: DiffLine[];
}

export function diffRows(before: string, after: string): (DiffLine | DiffGap)[] {
  const parts = diffLines(before, after, { maxEditLength: MAX_EDIT_LENGTH }) ?? [
    { value: before, removed: true, added: false },
    { value: after, removed: false, added: true },
  ];
  let beforeLine = 0;
  let afterLine = 0;
  return parts.flatMap(({ value, added, removed }, index) => {
    const texts = value ? value.replace(/\n$/, "").split("\n") : [];
    const lines = texts.map((text): DiffLine => ({
      change: added ? "added" : removed ? "removed" : "none",
      text,
      before: added ? undefined : ++beforeLine,
      after: removed ? undefined : ++afterLine,
    }));
    const start = index === 0 ? 0 : CONTEXT_LINES;
    const end = lines.length - (index === parts.length - 1 ? 0 : CONTEXT_LINES);
    if (added || removed || end - start < 2) return lines;
    return [...lines.slice(0, start), { lines: lines.slice(start, end) }, ...lines.slice(end)];
  });
}
