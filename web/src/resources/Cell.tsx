// One value of a Table row.
import type { VNode } from "preact";
import type { TableRow } from "../api/collection";
import { Age, Badge, MISSING } from "../ui";
import { type Column, isStatus, parseRestarts } from "./columns";
import { healthOfStatus, isShort } from "./status";

export function Cell({ column, row }: { column: Column; row: TableRow }): VNode {
  const time = column.time?.(row);
  if (time !== undefined) return <Age time={time} />;
  const text = column.text(row);
  if (text === "") return <span class="muted">{MISSING}</span>;
  const health = isStatus(column, row) ? healthOfStatus(text) : undefined;
  if (health)
    return (
      <Badge plain health={health}>
        {text}
      </Badge>
    );
  const restarts = parseRestarts(text, row.received);
  if (restarts)
    return (
      <>
        {restarts.count}{" "}
        <span class="muted">
          (<Age time={restarts.time} ago />)
        </span>
      </>
    );
  if (column.id === "ready" && isShort(text) && !row.cells.includes("Completed"))
    return (
      <span class="toned" data-health="degraded">
        {text}
      </span>
    );
  // The API joins lists without spaces, at which a line could break.
  return <>{text.includes(" ") ? text : text.replaceAll(",", ", ")}</>;
}
