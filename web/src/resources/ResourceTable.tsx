// The table of a list page. Only the visible rows are in the document.
import { ArrowDown, ArrowUp } from "lucide-preact";
import type { Ref, VNode } from "preact";
import { useImperativeHandle, useLayoutEffect, useMemo } from "preact/hooks";
import { keyOf, type TableRow } from "../api/collection";
import type { Resource } from "../api/objects";
import { links } from "../links";
import { useVirtualRows } from "../ui";
import { Cell } from "./Cell";
import { type Column, columnWidth } from "./columns";
import { FIRST_ROW_INDEX, type RowFocus, useRowFocus } from "./useRowFocus";

/** These match resources.css. */
const ROW_HEIGHT = 36;
const HEADER_HEIGHT = 32;
const CELL_PADDING = 24;
/** This column takes all spare width. */
const FLEXIBLE_COLUMN = "message";
/** A shorter text always fits its cell and needs no tooltip. */
const MIN_TOOLTIP_LENGTH = 8;

export interface ResourceTableProps {
  label: string;
  resource: Resource;
  columns: readonly Column[];
  rows: readonly TableRow[];
  /** The rows before filtering, so that a filter does not move the columns. */
  allRows: readonly TableRow[];
  filter: string;
  order: string;
  onOrder: (order: string) => void;
  focusRef: Ref<RowFocus>;
}

export function ResourceTable(props: ResourceTableProps): VNode {
  const { label, resource, columns, rows, allRows, filter, order, onOrder, focusRef } = props;
  const virtual = useVirtualRows(rows.length, ROW_HEIGHT, HEADER_HEIGHT);
  const focus = useRowFocus(virtual, rows.length);
  useImperativeHandle(focusRef, () => focus);
  const { scrollTo } = virtual;
  useLayoutEffect(() => scrollTo(0), [scrollTo, filter, order]);
  const widths = useWidths(columns, allRows);
  const minWidth = `calc(${widths.reduce((sum, width) => sum + width, 0)}ch + ${widths.length * CELL_PADDING}px)`;
  return (
    <div class="resources-scroll" ref={virtual.ref} onKeyDown={focus.onKeyDown}>
      <div style={{ paddingBottom: `${virtual.after}px` }}>
        <table
          class="table resources-table"
          aria-label={label}
          aria-rowcount={rows.length + 1}
          style={columns.some(({ id }) => id === FLEXIBLE_COLUMN) ? { minWidth } : undefined}
        >
          <thead>
            <tr aria-rowindex={1}>
              {columns.map((column, index) => (
                <Header key={column.id} column={column} width={widths[index] ?? 0} order={order} onOrder={onOrder} />
              ))}
            </tr>
          </thead>
          <tbody>
            <tr key="before" aria-hidden="true" style={{ height: `${virtual.before}px` }} />
            {rows.slice(virtual.start, virtual.end).map((row, offset) => (
              <Row key={keyOf(row)} resource={resource} columns={columns} row={row} index={virtual.start + offset} />
            ))}
          </tbody>
        </table>
      </div>
    </div>
  );
}

/** The link of a row, and the column that has it. An event without a visible name leads to the object it is about. */
export function rowLink(
  resource: Resource,
  columns: readonly Column[],
  row: TableRow,
): { href: string; column?: Column } {
  const name = columns.find(({ role }) => role === "name");
  const subject = name || resource.kind !== "Event" ? undefined : columns.find(({ id }) => id === "object");
  const [kind, subjectName] = subject?.text(row).split("/") ?? [];
  if (!kind || !subjectName) return { href: links.of(resource, row), column: name ?? columns[0] };
  // The object page also accepts a kind in place of a resource.
  const href = links.object({ group: "", plural: kind }, row.metadata?.namespace, subjectName, { tab: "events" });
  return { href, column: subject };
}

/** Columns only grow, so that live changes rarely move them. */
function useWidths(columns: readonly Column[], rows: readonly TableRow[]): number[] {
  const widest = useMemo(() => new Map(columns.map((column) => [column, 0])), [columns]);
  return useMemo(() => {
    for (const [column, width] of widest) widest.set(column, Math.max(width, columnWidth(column, rows)));
    return [...widest.values()];
  }, [widest, rows]);
}

interface HeaderProps extends Pick<ResourceTableProps, "order" | "onOrder"> {
  column: Column;
  /** In characters. */
  width: number;
}

function Header({ column: { id, label, description }, width, order, onOrder }: HeaderProps): VNode {
  const direction = order === id ? "ascending" : order === `-${id}` ? "descending" : undefined;
  const Arrow = direction === "descending" ? ArrowDown : ArrowUp;
  return (
    <th
      scope="col"
      aria-sort={direction}
      style={{ "--width": id === FLEXIBLE_COLUMN ? "auto" : `calc(${width}ch + ${CELL_PADDING}px)` }}
    >
      <button type="button" title={description} onClick={() => onOrder(order === id ? `-${id}` : id)}>
        <span class="truncate">{label}</span>
        {direction && <Arrow size={12} />}
      </button>
    </th>
  );
}

interface RowProps extends Pick<ResourceTableProps, "resource" | "columns"> {
  row: TableRow;
  index: number;
}

function Row({ resource, columns, row, index }: RowProps): VNode {
  const { href, column: linked } = rowLink(resource, columns, row);
  // Preact skips elements that it has rendered before, so scrolling costs only the new rows.
  const cells = useMemo(() => {
    return columns.map((column) => {
      const text = column.text(row);
      const content = <Cell column={column} row={row} />;
      return (
        <td key={column.id} title={text.length < MIN_TOOLTIP_LENGTH ? undefined : text}>
          {column === linked ? <a href={href}>{content}</a> : content}
        </td>
      );
    });
  }, [columns, row, href, linked]);
  return <tr aria-rowindex={index + FIRST_ROW_INDEX}>{cells}</tr>;
}
