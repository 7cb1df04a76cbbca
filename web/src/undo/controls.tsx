// The buttons that open an undo's dialog, and the state that the history views share.
import { ArchiveRestore, Eraser, History, Undo2 } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useCan } from "../api/access";
import { Button, Empty, formatDuration } from "../ui";
import { type HistoryEntry, type HistoryList, resourceOf } from "./api";
import { type UndoChoice, UndoDialog } from "./UndoDialog";

/** The history has no watch. */
export const REFRESH_MS = 5000;
export const PAGE_SIZE = 50;
/** The most entries that one response holds. */
const MAX_ENTRIES = 1000;

export interface UndoButtonProps {
  entry: HistoryEntry;
  onChoose: (choice: UndoChoice) => void;
}

export function UndoButton({ entry, onChoose }: UndoButtonProps): VNode {
  const isRestore = entry.verb === "delete";
  // RBAC cannot limit `create` to a name.
  const target = { namespace: entry.namespace, name: isRestore ? undefined : entry.name };
  const isAllowed = useCan(isRestore ? "create" : "update", resourceOf(entry), target);
  return (
    <Button
      small
      icon={isRestore ? ArchiveRestore : Undo2}
      allowed={isAllowed}
      onClick={() => onChoose({ action: "revert", entry })}
    >
      {isRestore ? "Restore" : "Undo"}
    </Button>
  );
}

export function PurgeButton({ entry, onChoose }: UndoButtonProps): VNode {
  const isAllowed = useCan("delete", resourceOf(entry), { namespace: entry.namespace, name: entry.name });
  return (
    <Button small icon={Eraser} allowed={isAllowed} onClick={() => onChoose({ action: "purge", entry })}>
      Purge
    </Button>
  );
}

export interface UndoControls {
  onChoose: (choice: UndoChoice) => void;
  /** Render it outside the list, because an undo can remove its own row. */
  dialog: VNode | undefined;
  /** Changes when the history must be loaded again. */
  version: number;
}

export function useUndoControls(): UndoControls {
  const [choice, onChoose] = useState<UndoChoice>();
  const [version, setVersion] = useState(0);
  const onChange = (): void => setVersion((count) => count + 1);
  const dialog = choice && <UndoDialog {...choice} onChange={onChange} onClose={() => onChoose(undefined)} />;
  return { onChoose, dialog, version };
}

export function NoHistory({ title, list }: { title: string; list: HistoryList }): VNode {
  return list.keepSeconds === 0 ? (
    <Empty icon={History} title="History is off">
      An administrator can turn it on with the setting <code>undo.keep</code>.
    </Empty>
  ) : (
    <Empty icon={History} title={title}>
      {describeRetention(list)}
    </Empty>
  );
}

export function describeRetention({ keepSeconds }: HistoryList): string | undefined {
  return keepSeconds > 0 ? `History is kept for up to ${formatDuration(keepSeconds * 1000)}.` : undefined;
}

export function ShowOlder(props: { list: HistoryList; limit: number; onLimit: (limit: number) => void }): VNode | null {
  const { list, limit, onLimit } = props;
  if (!list.hasMore) return null;
  if (limit >= MAX_ENTRIES) return <p class="muted">Only the newest {limit} entries are shown.</p>;
  return (
    <div class="row">
      <Button small onClick={() => onLimit(Math.min(limit * 2, MAX_ENTRIES))}>
        Show older entries
      </Button>
    </div>
  );
}
