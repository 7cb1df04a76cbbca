// Previews an undo, a restore or a purge with a dry run, and carries it out after confirmation.
import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Loadable } from "../api/objects";
import { Poller } from "../api/poller";
import { toError } from "../api/request";
import { useShared } from "../api/shared";
import { LongText } from "../resources/LongText";
import { Badge, Checkbox, type Column, ConfirmDialog, formatTime, type Health, Loading, Notice, Table } from "../ui";
import { type Task, TextField, toast } from "../ui";
import { completeUndo, type HistoryEntry, type ObjectOutcome, sendUndo, targetOf, type UndoAction } from "./api";
import type { UndoRequest, UndoResult } from "./api";
import { FieldDiff } from "./FieldDiff";

const OUTCOMES: Record<ObjectOutcome["outcome"], [health: Health, planned: string, done: string]> = {
  restored: ["healthy", "Will be restored", "Restored"],
  reverted: ["healthy", "Will be reverted", "Reverted"],
  purged: ["degraded", "Will be purged", "Purged"],
  unchanged: ["unknown", "Unchanged", "Unchanged"],
  skipped: ["unknown", "Skipped", "Skipped"],
  waiting: ["progressing", "Waiting", "Waiting"],
  failed: ["failed", "Would fail", "Failed"],
};

type Override = "force" | "allowEmptyVolumes" | "acceptDataLoss";

export interface UndoChoice {
  action: UndoAction;
  entry: HistoryEntry;
}

export interface UndoDialogProps extends UndoChoice {
  /** Called after each response, because a request that fails may have changed some objects. */
  onChange: () => void;
  onClose: () => void;
}

export function UndoDialog(props: UndoDialogProps): VNode {
  return props.action === "purge" ? <PurgeDialog {...props} /> : <RevertDialog {...props} />;
}

function RevertDialog({ entry, onChange, onClose }: UndoDialogProps): VNode {
  const [overrides, setOverrides] = useState<Pick<UndoRequest, Override>>({});
  const isRestore = entry.verb === "delete";
  const body = { ...targetOf(entry), revision: entry.revision, ...overrides };
  const { preview, progress, task } = useUndo("revert", body, onChange);
  const subject = `${entry.kind} ${entry.name}`;
  // The server names the command's flag in each message about an obstacle that the flag overrides.
  const messages = [preview.error, ...((progress ?? preview.data)?.objects ?? [])].map((one) => one?.message ?? "");
  const isBlocked = messages.some((message) => message.startsWith("not attempted"));
  const hasClaims = (preview.data?.objects.length ?? 0) > 1;
  const revertAnyway = hasClaims ? "Undo despite the later changes" : "Overwrite the later changes";
  const checkbox = (key: Override, flag: string, label: string): VNode | false =>
    (key in overrides || (key === "force" && isBlocked) || messages.some((message) => message.includes(flag))) && (
      <Checkbox
        label={`${label} (${flag})`}
        checked={overrides[key] ?? false}
        onChange={(isOn) => setOverrides({ ...overrides, [key]: isOn })}
      />
    );
  return (
    <ConfirmDialog
      wide
      title={isRestore ? `Restore ${subject}?` : `Undo this change to ${subject}?`}
      confirmLabel={isRestore ? "Restore" : "Undo"}
      confirmDisabled={!preview.data}
      success={isRestore ? `Restored ${subject}` : `Reverted the change to ${subject}`}
      onConfirm={task}
      onClose={onClose}
      body={
        <>
          <p class="wrap">
            {entry.user} {isRestore ? "deleted" : "changed"} it at {formatTime(entry.time)}.{" "}
            {isRestore ? "The objects that were deleted with it return too." : "Other fields keep their values."}
          </p>
          <Outcome preview={preview} progress={progress} />
          {checkbox("force", "--force", isRestore ? "Restore the other objects anyway" : revertAnyway)}
          {checkbox("allowEmptyVolumes", "--allow-empty-volumes", "Use empty volumes in place of lost data")}
          {checkbox("acceptDataLoss", "--accept-data-loss", "Erase current data that does not fit into the trash")}
        </>
      }
    />
  );
}

function PurgeDialog({ entry, onChange, onClose }: UndoDialogProps): VNode {
  const [typed, setTyped] = useState("");
  // The revision limits the purge to this object. Other objects may have had the same name.
  const { preview, progress, task } = useUndo("purge", { ...targetOf(entry), revision: entry.revision }, onChange);
  return (
    <ConfirmDialog
      wide
      danger
      title={`Purge the history of ${entry.kind} ${entry.name}?`}
      confirmLabel="Purge"
      confirmDisabled={!preview.data || typed !== entry.name}
      success={`Purged the history of ${entry.kind} ${entry.name}`}
      onConfirm={task}
      onClose={onClose}
      body={
        <>
          <p>
            This erases its earlier versions. If it was deleted, this also erases the objects that were deleted with it,
            and their volume data. Other objects that had the same name keep their history. A purge cannot be undone.
          </p>
          <Outcome preview={preview} progress={progress} />
          <TextField label={`Type ${entry.name} to confirm`} value={typed} onChange={setTyped} />
        </>
      }
    />
  );
}

interface UndoState {
  preview: Loadable<UndoResult>;
  /** The last response to the real request. */
  progress: UndoResult | undefined;
}

function useUndo(action: UndoAction, body: UndoRequest, onChange: () => void): UndoState & { task: Task } {
  const dryRun = (): Promise<UndoResult> => sendUndo(action, { ...body, dryRun: true });
  const key = `${action} ${JSON.stringify(body)}`;
  const preview = useShared(key, () => new Poller(dryRun), 0);
  const [progress, setProgress] = useState<UndoResult>();
  useEffect(() => setProgress(undefined), [key]);
  const isOpen = useRef(true);
  useEffect(() => () => void (isOpen.current = false), []);
  const onProgress = (result: UndoResult): void => {
    setProgress(result);
    onChange();
  };
  // The task outlives the dialog: a restore closes it when the page's object returns, before the other objects do.
  const task: Task = async (options) => {
    try {
      await completeUndo(action, body, { ...options, onProgress });
    } catch (thrown) {
      if (!isOpen.current) toast(`${body.name}: ${toError(thrown).message}`, "error");
      throw thrown;
    }
  };
  return { preview: preview ?? { loading: true }, progress, task };
}

function Outcome({ preview, progress }: UndoState): VNode {
  const result = progress ?? preview.data;
  if (!result) return preview.error ? <Notice health="failed">{preview.error.message}</Notice> : <Loading />;
  const fields = result.fields ?? [];
  const columns: Column<ObjectOutcome>[] = [
    { header: "Resource", wrap: true, cell: ({ resource }) => resource },
    { header: "Name", wrap: true, cell: ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name) },
    {
      header: "Result",
      cell: ({ outcome }) => (
        <Badge plain health={OUTCOMES[outcome][0]}>
          {OUTCOMES[outcome][progress ? 2 : 1]}
        </Badge>
      ),
    },
    { header: "Details", wrap: true, cell: ({ message }) => <LongText text={message ?? ""} /> },
  ];
  return (
    <>
      {progress?.state === "waiting" && (
        <Notice health="progressing">This continues for as long as the dashboard stays open in this tab.</Notice>
      )}
      {fields.length > 0 && <FieldDiff fields={fields} />}
      {(fields.length === 0 || result.objects.length > 1) && (
        <Table label="Objects" columns={columns} rows={result.objects} empty={<p class="muted">Nothing changes.</p>} />
      )}
    </>
  );
}
