// The cards that every kind has: metadata and conditions.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { groupOf } from "../api/objects";
import { links } from "../links";
import { Age, Badge, Button, Card, type Column, Facts, formatTime, Table, Tag } from "../ui";
import { type Condition, conditionsOf } from "./fields";
import { LongText } from "./LongText";
import { ObjectLink } from "./ObjectLink";
import "./resources.css";
import { healthOfCondition } from "./status";
import type { ObjectProps } from "./view";

/** Holds a copy of the whole object. */
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
const FIRST_ANNOTATIONS = 4;

export function Metadata({ resource, object }: ObjectProps): VNode {
  const {
    namespace,
    uid,
    creationTimestamp,
    labels = {},
    ownerReferences = [],
    finalizers = [],
  } = object.metadata ?? {};
  const annotations = Object.entries(object.metadata?.annotations ?? {}).filter(([key]) => key !== LAST_APPLIED);
  const created = creationTimestamp && (
    <>
      {formatTime(creationTimestamp)}{" "}
      <span class="muted">
        (<Age time={creationTimestamp} ago />)
      </span>
    </>
  );
  const owners = ownerReferences.map(({ apiVersion, kind, name }) => (
    <div key={`${kind}/${name}`}>
      <span class="muted">{kind}</span>{" "}
      <ObjectLink reference={{ kind, name, group: groupOf(apiVersion) }} namespace={namespace} />
    </div>
  ));
  const tags = Object.entries(labels).map(([key, value]) => (
    <a key={key} href={links.list(resource, { filter: `${key}=${value}` })} title="List the objects with this label">
      <Tag>{value === "" ? key : `${key}=${value}`}</Tag>
    </a>
  ));
  return (
    <Card title="Metadata">
      <Facts
        items={[
          ["Namespace", namespace],
          ["Created", created],
          ["Owner", owners.length > 0 && owners],
          ["Labels", tags.length > 0 && <div class="resources-tags">{tags}</div>],
          [
            "Annotations",
            annotations.length > 0 && <Annotations entries={annotations} isSecret={resource.kind === "Secret"} />,
          ],
          ["Finalizers", finalizers.join(", ")],
          ["UID", uid && <code>{uid}</code>],
        ]}
      />
    </Card>
  );
}

/** Other tools also copy an object into an annotation, so the values on a Secret start hidden. */
function Annotations({ entries, isSecret }: { entries: [string, string][]; isSecret: boolean }): VNode {
  const [isHidden, setHidden] = useState(isSecret);
  const [limit, setLimit] = useState(FIRST_ANNOTATIONS);
  return (
    <div class="resources-annotations">
      {entries.slice(0, limit).map(([key, value]) => (
        <div key={key}>
          <span class="muted">{isHidden ? key : `${key}:`}</span> {!isHidden && <LongText text={value} limit={120} />}
        </div>
      ))}
      {entries.length > limit && (
        <Button small onClick={() => setLimit(Infinity)}>
          Show {entries.length - limit} more
        </Button>
      )}
      {isHidden && (
        <Button small onClick={() => setHidden(false)}>
          Show annotation values
        </Button>
      )}
    </div>
  );
}

const CONDITION_COLUMNS: Column<Condition>[] = [
  { header: "Type", cell: ({ type }) => type },
  {
    header: "Status",
    cell: ({ type, status, reason }) => {
      const health = healthOfCondition(type, status, reason);
      return health ? (
        <Badge plain health={health}>
          {status}
        </Badge>
      ) : (
        status
      );
    },
  },
  { header: "Reason", cell: ({ reason }) => reason, wideOnly: true },
  { header: "Message", cell: ({ message }) => <LongText text={message} />, wrap: true },
  { header: "Since", cell: ({ since }) => <Age time={since} />, align: "right" },
];

/** Draws nothing for an object without conditions. */
export function Conditions({ object }: ObjectProps): VNode | null {
  const conditions = conditionsOf(object);
  if (conditions.length === 0) return null;
  const unused = (["reason", "message"] as const).filter((field) => conditions.every((each) => each[field] === ""));
  const columns = CONDITION_COLUMNS.filter(({ header }) => !unused.some((field) => field === header.toLowerCase()));
  return (
    <Card title="Conditions" flush>
      <Table label="Conditions" columns={columns} rows={conditions} />
    </Card>
  );
}
