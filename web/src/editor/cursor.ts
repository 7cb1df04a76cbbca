// Finds the field at a position of a YAML text. It reads indentation only, so it works while the text is incomplete.

/** Stands for an item of a list in a path. */
export const ITEM = "[]";
const LINE = /^( *(?:- +|-$)*)(?:("[^"]*"|'[^']*'|[^\s#"'][^#]*?):(?: +|$))?(.*)$/;

export interface Cursor {
  /** The path of the mapping that contains the line. */
  path: string[];
  /** The line's key, if the position is behind its colon. */
  key?: string;
  /** The text of the key or value in front of the position. */
  prefix: string;
  /** The other keys of the mapping. */
  siblings: string[];
  /** The column of the line's key. */
  column: number;
  apiVersion: string;
  kind: string;
}

export interface Line {
  /** The column of each dash. */
  dashes: number[];
  column: number;
  key?: string;
  value: string;
}

interface Level {
  column: number;
  step: string;
  /** The keys of the mapping below this step. */
  keys: string[];
}

/** Returns `undefined` in a comment or a block scalar. */
export function cursorAt(text: string, offset: number): Cursor | undefined {
  const above = text.slice(0, offset).split("\n");
  const current = parseLine(above.pop() ?? "");
  const below = text.slice(offset).split("\n").slice(1);
  const before = significantLines(above.slice(above.findLastIndex(isMarker) + 1));
  const end = below.findIndex(isMarker);
  const after = significantLines(end < 0 ? below : below.slice(0, end));
  const root: Level = { column: -1, step: "", keys: [] };
  const stack = [root];
  let blockColumn = Infinity;
  const isInBlock = (line: Line): boolean => (line.dashes[0] ?? line.column) > blockColumn;
  for (const line of before) {
    if (isInBlock(line)) continue;
    enter(stack, line);
    blockColumn = /^[|>]/.test(line.value) ? (line.key ? line.column : (line.dashes.at(-1) ?? 0)) : Infinity;
  }
  if (isInBlock(current) || /(^| )#/.test(current.value)) return undefined;
  enter(stack, { ...current, key: undefined });
  const path = stack.slice(1).map(({ step }) => step);
  const { keys: siblings } = stack.at(-1) ?? root;
  for (const line of after) enter(stack, line);
  const topLevel = (name: string): string =>
    unquote([...before, ...after].find(({ column, key }) => column === 0 && key === name)?.value ?? "");
  const { key, value: prefix, column } = current;
  return { path, key, prefix, siblings, column, apiVersion: topLevel("apiVersion"), kind: topLevel("kind") };
}

function enter(stack: Level[], { dashes, column, key }: Line): void {
  const closeFrom = (limit: number): void => {
    while ((stack.at(-1)?.column ?? -1) >= limit) stack.pop();
  };
  for (const dash of dashes) {
    // A dash may have the column of the list's key, so it counts as half a column deeper.
    closeFrom(dash + 0.5);
    stack.push({ column: dash + 0.5, step: ITEM, keys: [] });
  }
  closeFrom(column);
  if (key === undefined) return;
  stack.at(-1)?.keys.push(key);
  stack.push({ column, step: key, keys: [] });
}

export function parseLine(text: string): Line {
  const [, lead = "", key, value = ""] = LINE.exec(text) ?? [];
  const dashes = [...lead.matchAll(/-/g)].map(({ index }) => index);
  return { dashes, column: lead.length, key: key && unquote(key), value };
}

function significantLines(lines: string[]): Line[] {
  return lines.filter((line) => !/^\s*(#|$)/.test(line)).map(parseLine);
}

function isMarker(line: string): boolean {
  return /^---(\s|$)/.test(line);
}

function unquote(text: string): string {
  return text
    .replace(/ #.*$/, "")
    .trim()
    .replace(/^["']|["']$/g, "");
}
