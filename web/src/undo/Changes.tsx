// The history of one object: who changed which fields and when, with the buttons that undo it.
import { Eye, EyeOff } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useFetch } from "../api/hooks";
import { qualifiedName } from "../api/objects";
import type { ObjectProps } from "../resources/view";
import { Age, Async, Button, Card, Tag } from "../ui";
import { type HistoryEntry, type HistoryList, historyPath, type UndoTarget } from "./api";
import { describeRetention, NoHistory, PAGE_SIZE, PurgeButton, REFRESH_MS, ShowOlder, UndoButton } from "./controls";
import { type UndoButtonProps, useUndoControls } from "./controls";
import { FieldDiff } from "./FieldDiff";

const VERBS: Record<HistoryEntry["verb"], string> = { create: "Created", update: "Changed", delete: "Deleted" };

export function ChangesTab({ resource, object }: ObjectProps): VNode {
  const { namespace, name = "" } = object.metadata ?? {};
  return <Changes target={{ resource: qualifiedName(resource), namespace, name }} />;
}

/** With `isOptional`, it shows nothing unless the object has a history. */
export function Changes({ target, isOptional }: { target: UndoTarget; isOptional?: boolean }): VNode {
  const [limit, setLimit] = useState(PAGE_SIZE);
  const [isRevealed, setRevealed] = useState(false);
  const { onChoose, dialog, version } = useUndoControls();
  const path = historyPath(target, { limit, reveal: isRevealed || undefined });
  // Each request for the values is an audit event, so it is not repeated.
  const history = useFetch<HistoryList>(path, { everyMs: isRevealed ? undefined : REFRESH_MS, version });
  const items = history.data?.items ?? [];
  const canReveal = isRevealed || items.some(({ fields }) => fields?.some(({ hidden }) => hidden));
  // A user without `update` gets an error instead of the values, and needs the button to return.
  const actions = (isRevealed || items[0]) && (
    <>
      {canReveal && (
        <Button small icon={isRevealed ? EyeOff : Eye} onClick={() => setRevealed(!isRevealed)}>
          {isRevealed ? "Hide values" : "Show values"}
        </Button>
      )}
      {items[0] && <PurgeButton entry={items[0]} onChoose={onChoose} />}
    </>
  );
  const content = (list: HistoryList): VNode =>
    items.length === 0 ? (
      <NoHistory title="No recorded changes" list={list} />
    ) : (
      <div class="stack">
        <ol class="plain-list stack">
          {items.map((entry) => (
            <Change key={entry.revision} entry={entry} onChoose={onChoose} />
          ))}
        </ol>
        <ShowOlder list={list} limit={limit} onLimit={setLimit} />
      </div>
    );
  return (
    <>
      {(!isOptional || isRevealed || items.length > 0) && (
        <Card title="Changes" subtitle={items[0] && history.data && describeRetention(history.data)} actions={actions}>
          <Async value={history}>{content}</Async>
        </Card>
      )}
      {dialog}
    </>
  );
}

function Change({ entry, onChoose }: UndoButtonProps): VNode {
  const { verb, user, manager, time, revision, undoOf, undoable, fields = [] } = entry;
  return (
    <li class="stack tight">
      <div class="row">
        <span class="grow wrap">
          <strong>{VERBS[verb]}</strong> by {user} {manager && <span class="muted">with {manager} </span>}
          <Age ago time={time} />
        </span>
        {undoOf !== null && <Tag>Undo of revision {undoOf}</Tag>}
        <span class="muted small numeric">Revision {revision}</span>
        {undoable && <UndoButton entry={entry} onChoose={onChoose} />}
      </div>
      {fields.length > 0 && <FieldDiff fields={fields} />}
      {entry.hasMoreFields && <p class="muted">Only the first {fields.length} changed fields are shown.</p>}
    </li>
  );
}
