// Edits manifests with any number of objects, and applies them with server-side apply.
import { FileUp } from "lucide-preact";
import type { VNode } from "preact";
import { useRef } from "preact/hooks";
import { useNamespace } from "../frame/namespace";
import { sessionState } from "../frame/session";
import { Button, Card, ConfirmButton, CopyButton, Notice, Select, Table, useAction } from "../ui";
import { CodeEditor } from "./CodeEditor";
import { type Draft, drafts, storeDraft, useDraft } from "./drafts";
import { reviewManifests } from "./review";
import { ReviewDialog } from "./ReviewDialog";
import { appendDocument, TEMPLATES } from "./templates";
import { useReview } from "./useReview";
import { MAX_TEXT_LENGTH } from "./yaml";

const DRAFT_KEY = "create";
const EMPTY: Draft = { title: "New objects", text: "", originalText: "" };
const TEMPLATE_OPTIONS = [{ value: "", label: "Add an example…" }, ...Object.keys(TEMPLATES)];

export function ManifestEditor(): VNode {
  const login = sessionState.value;
  const sessionNamespace = login.phase === "active" ? login.session.namespace : "";
  const namespace = useNamespace() || sessionNamespace || "default";
  const [draft = EMPTY, setDraft] = useDraft(DRAFT_KEY);
  const { text } = draft;
  // The applied text stays in the editor, but no longer counts as unsaved.
  const review = useReview(() => setDraft({ ...draft, originalText: text }));
  const startReview = (): void => void review.start(() => reviewManifests(text, namespace));
  const append = (document: string): void => {
    const current = drafts.peek().get(DRAFT_KEY) ?? draft;
    setDraft({ ...current, text: appendDocument(current.text, document) });
  };
  const actions = (
    <>
      <Select
        label="Add an example"
        hideLabel
        value=""
        options={TEMPLATE_OPTIONS}
        disabled={review.isBusy}
        onChange={(kind) => append(TEMPLATES[kind] ?? "")}
      />
      <FileButton disabled={review.isBusy} onText={append} />
      <Button variant="primary" busy={review.isBusy} disabled={text.trim() === ""} onClick={startReview}>
        Review changes
      </Button>
    </>
  );
  return (
    <>
      <UnsavedEdits />
      <Card
        flush
        class="editor-card"
        title="Manifests"
        subtitle={
          <>
            Default namespace: <strong>{namespace}</strong>
          </>
        }
        actions={actions}
      >
        {review.error && (
          <Notice health="failed" title="The text is not valid">
            {review.error.message}
          </Notice>
        )}
        <CodeEditor
          value={text}
          onChange={(text) => setDraft({ ...draft, text })}
          onSubmit={startReview}
          isLocked={review.isBusy}
        />
      </Card>
      {review.changes && <ReviewDialog review={review} changes={review.changes} />}
    </>
  );
}

function FileButton({ disabled, onText }: { disabled: boolean; onText: (text: string) => void }): VNode {
  const input = useRef<HTMLInputElement>(null);
  const { run } = useAction();
  const readFiles = async (element: HTMLInputElement): Promise<void> => {
    const files = [...(element.files ?? [])];
    element.value = "";
    if (files.reduce((sum, { size }) => sum + size, 0) > MAX_TEXT_LENGTH) throw new Error("the limit is 3 MiB");
    // A lenient decoder would replace invalid bytes without notice.
    const decoder = new TextDecoder("utf-8", { fatal: true });
    const texts = await Promise.all(files.map(async (file) => decoder.decode(await file.arrayBuffer())));
    if (texts.length > 0) onText(texts.reduce(appendDocument));
  };
  return (
    <>
      <Button icon={FileUp} disabled={disabled} onClick={() => input.current?.click()}>
        Add files
      </Button>
      <input
        ref={input}
        type="file"
        accept=".yaml,.yml,.json"
        multiple
        hidden
        onChange={({ currentTarget }) =>
          void run(() => readFiles(currentTarget), { failure: "Failed to read the files" })
        }
      />
    </>
  );
}

/** Lists the unsaved edits of stored objects. The text stays available here even if its object was deleted. */
function UnsavedEdits(): VNode | null {
  const rows = [...drafts.value].filter(([key]) => key !== DRAFT_KEY);
  if (rows.length === 0) return null;
  const actions = ([href, { title, text }]: [string, Draft]): VNode => (
    <div class="row editor-draft-actions">
      <CopyButton text={text} label={`Copy the text of ${title}`} />
      <ConfirmButton
        small
        title={`Discard your changes to ${title}?`}
        confirmLabel="Discard"
        onConfirm={() => storeDraft(href, undefined)}
      >
        Discard
      </ConfirmButton>
    </div>
  );
  return (
    <Card flush title="Unsaved edits">
      <Table
        label="Unsaved edits"
        rows={rows}
        rowKey={([href]) => href}
        columns={[
          { header: "Object", cell: ([href, { title }]) => <a href={href}>{title}</a> },
          { header: "", cell: actions },
        ]}
      />
    </Card>
  );
}
