// Shows a stored object as live YAML, and lets the user edit it.
import { Pencil } from "lucide-preact";
import type { VNode } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { useCan } from "../api/access";
import type { KubeObject, Resource } from "../api/objects";
import type { ObjectProps } from "../resources/view";
import { Button, Card, ConfirmButton, CopyButton, Notice, toast, useAction } from "../ui";
import { read } from "./changes";
import { CodeEditor } from "./CodeEditor";
import { RevealButton } from "./Diff";
import { type Draft, drafts, MAX_DRAFTS, useDraft } from "./drafts";
import { isEqual, type JsonObject, withFields } from "./json";
import { objectText, readEdit, titleOf, withoutBookkeeping } from "./manifests";
import { reviewEdit } from "./review";
import { ReviewDialog } from "./ReviewDialog";
import { HIDDEN, isSecret } from "./secrets";
import { useReview } from "./useReview";

/** `href` is the address of this editor. */
export function ObjectEditor({ resource, object, href }: ObjectProps & { href: string }): VNode {
  const { namespace = "", name = "" } = object.metadata ?? {};
  const live = useExactObject(resource, object);
  const canUpdate = useCan("update", resource, { namespace, name });
  const [isRevealed, setRevealed] = useState(false);
  const [draft, setDraft] = useDraft(href);
  const { run, busy } = useAction();
  const text = useMemo(() => draft?.text ?? objectText(live, isRevealed), [draft, live, isRevealed]);
  const stopEditing = (): void => {
    review.close();
    setDraft(undefined);
  };
  const review = useReview(() => {
    toast(`Updated ${titleOf(live)}.`);
    stopEditing();
  });
  const startEditing = async (): Promise<void> => {
    if (drafts.peek().size >= MAX_DRAFTS) throw new Error("there are too many unsaved edits; see the Create page");
    const base = await read(resource, namespace, name);
    const originalText = objectText(base, isRevealed);
    setDraft({ title: titleOf(base), base, originalText, text: originalText });
  };
  const startReview = (): void => {
    const { base, originalText = "" } = draft ?? {};
    if (base) void review.start(async () => reviewEdit(resource, base, readEdit(base, originalText, text)));
  };
  const actions = draft ? (
    <>
      <DiscardButton draft={draft} disabled={review.isBusy} onDiscard={stopEditing} />
      <Button variant="primary" busy={review.isBusy} disabled={text === draft.originalText} onClick={startReview}>
        Review changes
      </Button>
    </>
  ) : (
    <>
      {isSecret(live) && <RevealButton isRevealed={isRevealed} onChange={setRevealed} />}
      <Button
        icon={Pencil}
        allowed={canUpdate}
        busy={busy}
        onClick={() => run(startEditing, { failure: "Failed to edit" })}
      >
        Edit
      </Button>
    </>
  );
  return (
    <Card
      flush
      class="editor-card"
      title={draft ? "Editing" : "Manifest"}
      subtitle={draft && hintFor(draft, live)}
      actions={
        <>
          <CopyButton text={text} label="Copy the YAML" />
          {actions}
        </>
      }
    >
      {review.error && (
        <Notice health="failed" title="The change is not valid">
          {review.error.message}
        </Notice>
      )}
      <CodeEditor
        value={text}
        onChange={draft && ((text) => setDraft({ ...draft, text }))}
        onSubmit={startReview}
        isLocked={review.isBusy}
      />
      {review.changes && <ReviewDialog review={review} changes={review.changes} />}
    </Card>
  );
}

function DiscardButton({
  draft,
  disabled,
  onDiscard,
}: {
  draft: Draft;
  disabled: boolean;
  onDiscard: () => void;
}): VNode {
  if (draft.text === draft.originalText) return <Button onClick={onDiscard}>Cancel</Button>;
  return (
    <ConfirmButton
      title="Discard your changes?"
      body={<p>{draft.title} stays as it is in the cluster.</p>}
      confirmLabel="Discard"
      disabled={disabled}
      onConfirm={onDiscard}
    >
      Discard
    </ConfirmButton>
  );
}

function hintFor({ base, originalText }: Draft, live: JsonObject): string | undefined {
  const desired = (object: JsonObject): JsonObject => withFields(withoutBookkeeping(object), { status: undefined });
  if (base && !isEqual(desired(base), desired(live))) {
    return "The object has changed in the cluster. The review merges your edit with the current version.";
  }
  if (!isSecret(base)) return undefined;
  const hint = "Values in data are base64. Use stringData to enter plain text.";
  return originalText.includes(HIDDEN) ? `A value that you leave as ${HIDDEN} does not change. ${hint}` : hint;
}

/** Watches round integers above 2^53. An object that may have such an integer is read again. */
function useExactObject(resource: Resource, object: KubeObject): JsonObject {
  const [exact, setExact] = useState<JsonObject>();
  const mayBeRounded = useMemo(() => /[:,[]-?\d{16}/.test(JSON.stringify(object)), [object]);
  const { namespace = "", name = "", resourceVersion } = object.metadata ?? {};
  const { group, version, plural, kind, namespaced } = resource;
  useEffect(() => {
    let isCurrent = true;
    const show = (value?: JsonObject): void => void (isCurrent && setExact(value));
    if (!mayBeRounded) show();
    else read({ group, version, plural, kind, namespaced }, namespace, name).then(show, () => show());
    return () => void (isCurrent = false);
  }, [mayBeRounded, group, version, plural, kind, namespaced, namespace, name, resourceVersion]);
  return exact ?? (object as JsonObject);
}
