// The fields of an object of any kind, as nested lists and tables with links to the objects that they name.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Button, formatCount, MISSING, Table } from "../ui";
import { type Fields, isEmpty, isFields, isFlat, referenceAt, tableKeys } from "./fields";
import { LongText } from "./LongText";
import { ObjectLink } from "./ObjectLink";

/** Deeper fields are rendered on request unless they are few, because a schema can have thousands. */
const OPEN_DEPTH = 5;
const SMALL_JSON_LENGTH = 400;
const ITEMS_PER_PAGE = 50;

interface Position {
  /** The name of the field that holds the value. */
  parent: string;
  namespace: string | undefined;
  depth: number;
}

export function FieldTree({ fields, ...position }: Position & { fields: Fields }): VNode {
  const isInline = (key: string): boolean => isFlat(fields[key]) || isEmpty(fields[key]);
  const keys = Object.keys(fields).sort((a, b) => Number(isInline(b)) - Number(isInline(a)));
  const [shown, more] = usePaged(keys);
  return (
    <>
      <dl class="resources-fields">
        {shown.map((key) => (
          <div key={key} class={isInline(key) ? undefined : "resources-nested"}>
            <dt>{key}</dt>
            <dd>
              {isInline(key) ? (
                <FlatValue {...position} record={fields} name={key} />
              ) : (
                <Nested {...position} value={fields[key]} parent={key} depth={position.depth + 1} />
              )}
            </dd>
          </div>
        ))}
      </dl>
      {more}
    </>
  );
}

function FlatValue({ record, name, parent, namespace }: Position & { record: Fields; name: string }): VNode {
  const value = record[name];
  const reference = referenceAt(record, name, parent);
  if (reference) return <ObjectLink reference={reference} namespace={namespace} />;
  // An empty object can have a meaning, as in `podSelector: {}`.
  if (isEmpty(value)) return <span class="muted">{value === undefined ? MISSING : JSON.stringify(value)}</span>;
  const items: unknown[] = Array.isArray(value) ? value : [value];
  return <LongText text={items.map((item) => (item === "" ? '""' : String(item))).join(", ")} />;
}

function Nested({ value, ...position }: Position & { value: unknown }): VNode {
  const [isOpen, setOpen] = useState(
    () => position.depth % OPEN_DEPTH !== 0 || JSON.stringify(value).length < SMALL_JSON_LENGTH,
  );
  if (isEmpty(value) || isFlat(value)) return <FlatValue {...position} record={{ value }} name="value" />;
  if (!isOpen)
    return (
      <Button small expanded={false} onClick={() => setOpen(true)}>
        Show {formatCount(Object.keys(value ?? {}).length, Array.isArray(value) ? "item" : "field")}
      </Button>
    );
  return isFields(value) ? (
    <FieldTree {...position} fields={value} />
  ) : (
    <Items {...position} items={value as unknown[]} />
  );
}

function Items({ items, ...position }: Position & { items: unknown[] }): VNode {
  const [shown, more] = usePaged(items);
  const columns = tableKeys(items)?.map((key) => ({
    header: key,
    wrap: true,
    cell: (record: Fields) => <FlatValue {...position} record={record} name={key} />,
  }));
  if (columns) return <Table label={position.parent} columns={columns} rows={items as Fields[]} />;
  return (
    <>
      <ol class="plain-list resources-items">
        {shown.map((item, index) => (
          <li key={index}>
            {isFields(item) && !isEmpty(item) ? (
              <FieldTree {...position} fields={item} />
            ) : (
              <Nested {...position} value={item} depth={position.depth + 1} />
            )}
          </li>
        ))}
      </ol>
      {more}
    </>
  );
}

/** The first items, and the button that shows more. */
function usePaged<T>(items: T[]): [T[], VNode | false] {
  const [limit, setLimit] = useState(ITEMS_PER_PAGE);
  const more = items.length > limit && (
    <Button small onClick={() => setLimit(limit + ITEMS_PER_PAGE)}>
      Show more ({items.length - limit})
    </Button>
  );
  return [items.slice(0, limit), more];
}
