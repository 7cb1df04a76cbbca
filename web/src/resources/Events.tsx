// The events of one object, newest first.
import type { Event } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { EVENTS } from "../api/builtin";
import { useList } from "../api/hooks";
import { fieldSelectorText } from "../api/selector";
import { Age, Async, Badge, Card, type Column, Empty, Table } from "../ui";
import { LongText } from "./LongText";
import "./resources.css";
import type { ObjectProps } from "./view";

const COLUMNS: Column<Event>[] = [
  { header: "Last seen", cell: (event) => <Age time={lastSeen(event)} ago />, width: "96px" },
  {
    header: "Reason",
    cell: ({ type, reason }) =>
      type === "Warning" ? (
        <Badge plain health="degraded" title="Warning">
          {reason ?? type}
        </Badge>
      ) : (
        reason
      ),
  },
  { header: "Message", cell: (event) => <Message event={event} />, wrap: true },
  { header: "Source", cell: (event) => event.reportingComponent || event.source?.component, wideOnly: true },
  { header: "Count", cell: (event) => event.series?.count ?? event.count ?? 1, align: "right", wideOnly: true },
];

export function Events({ resource, object }: ObjectProps): VNode {
  const { namespace, name = "", uid } = object.metadata ?? {};
  const fieldSelector = fieldSelectorText({ "involvedObject.kind": resource.kind, "involvedObject.name": name });
  const events = useList<Event>(EVENTS, { namespace, fieldSelector });
  // Events of an earlier object of this name are left out. As in Kubernetes, a node's events can have its name as UID.
  // Those of a static pod have the UID that its mirror pod holds in an annotation.
  const uids = [uid, name, object.metadata?.annotations?.["kubernetes.io/config.mirror"]];
  const data = events.data
    ?.filter(({ involvedObject }) => !uid || !involvedObject.uid || uids.includes(involvedObject.uid))
    .sort((a, b) => lastSeen(b) - lastSeen(a) || revisionOf(b) - revisionOf(a));
  return (
    <Card title="Events" flush>
      <Async
        value={{ ...events, data }}
        empty={<Empty title="No recent events">New events appear here as they happen.</Empty>}
      >
        {(rows) => <Table label="Events" columns={COLUMNS} rows={rows} rowKey={({ metadata }) => metadata.uid} />}
      </Async>
    </Card>
  );
}

function Message({ event: { message = "", involvedObject } }: { event: Event }): VNode {
  const container = /^spec\.\w*[cC]ontainers\{(.+)\}$/.exec(involvedObject.fieldPath ?? "")?.[1];
  return (
    <>
      {container && <span class="muted">{container}: </span>}
      <LongText text={message} limit={600} />
    </>
  );
}

function lastSeen({ series, lastTimestamp, eventTime, metadata }: Event): number {
  return Date.parse(series?.lastObservedTime ?? lastTimestamp ?? eventTime ?? metadata.creationTimestamp ?? "");
}

/** Orders the events of one second. Shoal's resource versions are log indexes. */
function revisionOf({ metadata }: Event): number {
  return Number(metadata.resourceVersion);
}
