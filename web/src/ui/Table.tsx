// A table for up to a few hundred rows. Long lists use `useVirtualRows`.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { Button } from "./Button";

const ROWS_PER_PAGE = 100;

export interface Column<T> {
  /** An empty header marks a column of actions. */
  header: string;
  cell: (row: T) => ComponentChildren;
  align?: "right";
  /** Lets long text wrap. */
  wrap?: boolean;
  /** Hides the column on a phone. */
  wideOnly?: boolean;
  width?: string;
}

export interface TableProps<T> {
  /** The accessible name. */
  label: string;
  columns: readonly Column<T>[];
  rows: readonly T[];
  rowKey?: (row: T) => string | undefined;
  /** Replaces the table if it has no rows. */
  empty?: ComponentChildren;
}

function classOf<T>({ header, align, wrap, wideOnly }: Column<T>): string {
  return [!header && "table-actions", align && "align-right", wrap && "wrap", wideOnly && "wide-only"]
    .filter(Boolean)
    .join(" ");
}

export function Table<T>({ label, columns, rows, rowKey, empty }: TableProps<T>): VNode {
  const [limit, setLimit] = useState(ROWS_PER_PAGE);
  if (rows.length === 0 && empty !== undefined) return <>{empty}</>;
  return (
    <div class="table-scroll" tabIndex={0}>
      <table class="table" aria-label={label}>
        <thead>
          <tr>
            {columns.map((column) => (
              <th scope="col" class={classOf(column)} style={{ width: column.width }}>
                {column.header || <span class="sr-only">Actions</span>}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, limit).map((row, index) => (
            <tr key={rowKey?.(row) ?? index}>
              {columns.map((column) => (
                <td class={classOf(column)}>{column.cell(row)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > limit && (
        <div class="table-more row">
          <span class="muted grow">
            {limit} of {rows.length} rows
          </span>
          <Button small onClick={() => setLimit(limit + ROWS_PER_PAGE)}>
            Show more
          </Button>
        </div>
      )}
    </div>
  );
}
