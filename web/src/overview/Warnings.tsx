// The latest warning events.
import type { Event } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { EVENTS } from "../api/builtin";
import { findResource, useResources } from "../api/discovery";
import { links } from "../links";
import { Age, Async, Card } from "../ui";
import { useReadableList } from "./useReadableList";

const MAX_SHOWN = 5;

function lastSeen({ series, lastTimestamp, eventTime, metadata }: Event): number {
  return Date.parse(series?.lastObservedTime ?? lastTimestamp ?? eventTime ?? metadata.creationTimestamp ?? "");
}

export function Warnings({ namespace }: { namespace: string }): VNode | null {
  const events = useReadableList<Event>(EVENTS, namespace, "type=Warning");
  if (!events.data && !events.loading && !events.error) return null;
  return (
    <Card
      title="Recent warnings"
      actions={
        <a class="small" href={links.list(EVENTS)}>
          All events
        </a>
      }
      flush
    >
      <Async value={events} empty={<p class="overview-note muted">No recent warning events.</p>}>
        {(all) => (
          <ul class="plain-list overview-warnings">
            {all
              .toSorted((a, b) => lastSeen(b) - lastSeen(a))
              .slice(0, MAX_SHOWN)
              .map((event) => (
                <Warning key={event.metadata.uid} event={event} />
              ))}
          </ul>
        )}
      </Async>
    </Card>
  );
}

function Warning({ event }: { event: Event }): VNode {
  const { apiVersion, kind = "", namespace, name = "" } = event.involvedObject;
  const resource = findResource(useResources().data, apiVersion || "v1", kind);
  const label = `${kind.toLowerCase()}/${name}`;
  const count = event.series?.count ?? event.count ?? 1;
  return (
    <li>
      <div class="overview-line">
        <strong class="truncate">{event.reason}</strong>
        <span class="grow truncate">
          {resource ? <a href={links.object(resource, namespace, name, { tab: "events" })}>{label}</a> : label}
        </span>
        <span class="muted small nowrap">
          {count > 1 && `${count} times · `}
          <Age time={lastSeen(event)} ago />
        </span>
      </div>
      <p class="muted truncate" title={event.message}>
        {event.message}
      </p>
    </li>
  );
}
