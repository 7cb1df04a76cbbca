// Filters and sorts the rows of a list. Keys are cached per row, so that a change to one of 10,000 rows costs little.
import type { TableRow } from "../api/collection";
import { type Column, sortKey } from "./columns";

type Key = number | string;
type Test = (row: TableRow) => boolean;

const sortKeys = new WeakMap<Column, WeakMap<TableRow, Key>>();
const searchTexts = new WeakMap<TableRow, string>();

/** `order` is a column ID, with `-` in front for descending order. Ties keep the order of namespace and name. */
export function sortRows(rows: readonly TableRow[], columns: readonly Column[], order: string): readonly TableRow[] {
  const sign = order.startsWith("-") ? -1 : 1;
  const [main, ...ties] = [order.replace(/^-/, ""), "namespace", "name"].map((id) => {
    const column = columns.find((each) => each.id === id);
    return column ? cachedKeys(column) : (): Key => 0;
  });
  return rows
    .map((row) => ({ row, key: main?.(row) ?? 0, namespace: ties[0]?.(row) ?? 0, name: ties[1]?.(row) ?? 0 }))
    .sort((a, b) => sign * compare(a.key, b.key) || compare(a.namespace, b.namespace) || compare(a.name, b.name))
    .map(({ row }) => row);
}

/**
 * The rows that match all terms of the filter. A term is text to find in any cell, `COLUMN:TEXT`, `LABEL=VALUE` or
 * `LABEL!=VALUE`. A leading `!` negates it.
 */
export function filterRows(rows: readonly TableRow[], columns: readonly Column[], filter: string): readonly TableRow[] {
  const terms = filter.split(/\s+/).filter((term) => term !== "" && term !== "!");
  const tests = terms.map((term) => compileTerm(term, columns));
  return tests.length === 0 ? rows : rows.filter((row) => tests.every((test) => test(row)));
}

function compileTerm(term: string, columns: readonly Column[]): Test {
  if (term.startsWith("!")) {
    const test = compileTerm(term.slice(1), columns);
    return (row) => !test(row);
  }
  const lower = term.toLowerCase();
  const column = columns.find(({ id }) => lower.startsWith(`${id}:`));
  if (column) {
    const text = lower.slice(column.id.length + 1);
    return (row) => column.text(row).toLowerCase().includes(text);
  }
  const [, key, operator, value] = /^([^=!]+)(!?=)(.*)$/.exec(term) ?? [];
  if (key) return (row) => (row.metadata?.labels?.[key] === value) === (operator === "=");
  return (row) => searchText(row).includes(lower);
}

function searchText(row: TableRow): string {
  let text = searchTexts.get(row);
  if (text === undefined) {
    const cells = row.cells.filter((cell) => cell !== "<none>");
    text = [row.metadata?.namespace, row.metadata?.name, ...cells].join("\n").toLowerCase();
    searchTexts.set(row, text);
  }
  return text;
}

function cachedKeys(column: Column): (row: TableRow) => Key {
  const keys = sortKeys.get(column) ?? new WeakMap<TableRow, Key>();
  sortKeys.set(column, keys);
  return (row) => {
    let key = keys.get(row);
    if (key === undefined) keys.set(row, (key = sortKey(column, row)));
    return key;
  };
}

function compare(a: Key, b: Key): number {
  if (typeof a !== typeof b) return typeof a === "number" ? -1 : 1;
  return a < b ? -1 : a > b ? 1 : 0;
}
