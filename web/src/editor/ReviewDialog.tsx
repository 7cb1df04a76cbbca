// Shows what a write would change, in the objects and in their pods, and asks for confirmation.
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { links } from "../links";
import { Badge, Button, Checkbox, Dialog, formatCount, type Health, Notice } from "../ui";
import { outcomeOf, type Preview } from "./changes";
import { Diff } from "./Diff";
import { Forecast, ForecastSummary } from "./Forecast";
import { textAt, withFields, withMetadata } from "./json";
import { titleOf, withoutBookkeeping } from "./manifests";
import { type Change, isPending } from "./review";
import type { Review } from "./useReview";

export function ReviewDialog({ review, changes }: { review: Review; changes: readonly Change[] }): VNode {
  const { forecast, isBusy, apply, close } = review;
  const pending = changes.filter(isPending);
  const isDone = pending.length === 0 && changes.some(({ stored }) => stored);
  const rejected = changes.filter(({ preview }) => !preview).length;
  // The consent covers these previews only. A new preview needs a new consent.
  const [accepted, setAccepted] = useState<readonly Change[]>([]);
  const contested = pending.filter(({ preview }) => preview && preview.conflicts.length + preview.takeovers.length > 0);
  const isAccepted = contested.every(({ preview }) => accepted.some((change) => change.preview === preview));
  const footer = (
    <>
      <div class="review-summary">
        {pending.length > 0 && <ForecastSummary forecast={forecast.data} />}
        {contested.length > 0 && (
          <Checkbox
            label="Overwrite the conflicting fields"
            checked={isAccepted}
            onChange={(is) => setAccepted(is ? contested : [])}
          />
        )}
      </div>
      <Button variant={isDone ? "primary" : "default"} onClick={close}>
        {isDone ? "Done" : "Back to the editor"}
      </Button>
      {pending.length > 0 && (
        <Button variant="primary" busy={isBusy} disabled={!isAccepted || forecast.loading} onClick={apply}>
          {rejected > 0 ? `Apply only ${formatCount(pending.length, "object")}` : "Apply"}
        </Button>
      )}
    </>
  );
  const needsAttention = ({ error, isStale }: Change): boolean => Boolean(error ?? isStale);
  const ordered = [...changes.filter(needsAttention), ...changes.filter((change) => !needsAttention(change))];
  return (
    <Dialog title={isDone ? "Changes applied" : "Review changes"} wide onClose={close} footer={footer}>
      <div class="review-list">
        {ordered.map((change) => (
          <ChangeView key={changes.indexOf(change)} change={change} isOnly={changes.length === 1} />
        ))}
      </div>
      {pending.length > 0 && <Forecast forecast={forecast} />}
    </Dialog>
  );
}

function ChangeView({ change, isOnly }: { change: Change; isOnly: boolean }): VNode {
  const { manifest, preview, error, isStale, stored } = change;
  const [isOpen, setOpen] = useState<boolean>();
  const showsDiff = isOpen ?? (isOnly || preview?.before !== undefined);
  const [health, label] = statusOf(change);
  const title = titleOf(stored ?? manifest);
  const href =
    stored &&
    preview &&
    links.object(preview.resource, textAt(stored, "metadata", "namespace"), textAt(stored, "metadata", "name"));
  return (
    <section class="stack tight" aria-label={title}>
      <div class="row">
        <h3 class="wrap">{href ? <a href={href}>{title}</a> : title}</h3>
        <Badge health={health}>{label}</Badge>
        <span class="grow" />
        {isPending(change) && (
          <Button small variant="ghost" expanded={showsDiff} onClick={() => setOpen(!showsDiff)}>
            {showsDiff ? "Hide diff" : "Show diff"}
          </Button>
        )}
      </div>
      {error && <Notice health="failed">{error.message}</Notice>}
      {isStale && (
        <Notice health="degraded" title="The object changed during your review">
          It was not written. Check the new diff and apply again.
        </Notice>
      )}
      {preview && !stored && <Remarks preview={preview} />}
      {preview && isPending(change) && showsDiff && <PreviewDiff preview={preview} />}
    </section>
  );
}

function Remarks({ preview }: { preview: Preview }): VNode {
  const { conflicts, takeovers, warnings, dependsOn } = preview;
  return (
    <>
      {conflicts.length > 0 && (
        <Notice health="degraded" title="These fields also changed in the cluster while you were editing">
          <FieldList fields={conflicts} />
          To keep the cluster's value, undo your change to that field.
        </Notice>
      )}
      {takeovers.length > 0 && (
        <Notice health="degraded" title="Other field managers own these fields">
          <FieldList fields={takeovers} />
          They may change the values back. To leave a field to its manager, remove it from your text.
        </Notice>
      )}
      {warnings.map((warning) => (
        <Notice health="degraded">{warning}</Notice>
      ))}
      {dependsOn && <p class="muted small">The server validates this object after it has created the {dependsOn}.</p>}
    </>
  );
}

function FieldList({ fields }: { fields: readonly string[] }): VNode {
  return (
    <ul class="review-fields mono">
      {fields.map((field) => (
        <li>{field}</li>
      ))}
    </ul>
  );
}

function PreviewDiff({ preview: { before, after } }: { preview: Preview }): VNode {
  const values = useMemo(() => {
    if (before) return { before: withoutBookkeeping(before), after: withoutBookkeeping(after) };
    // A dry run invents these values.
    const created = withMetadata(withoutBookkeeping(after), { uid: undefined, creationTimestamp: undefined });
    return { before, after: withFields(created, { status: undefined }) };
  }, [before, after]);
  return <Diff {...values} />;
}

function statusOf({ preview, error, stored }: Change): [Health, string] {
  if (!preview) return ["failed", "Rejected"];
  if (error) return ["failed", "Failed"];
  const outcome = outcomeOf(preview);
  if (outcome === "none") return ["unknown", "No change"];
  if (stored) return ["healthy", outcome === "create" ? "Created" : "Updated"];
  return ["progressing", outcome === "create" ? "Will be created" : "Will be updated"];
}
