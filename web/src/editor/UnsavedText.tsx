// Lets the user rescue unsaved text from the log-in page, because a log-in can reload the page.
import type { VNode } from "preact";
import { CopyButton, Notice } from "../ui";
import { drafts } from "./drafts";

export function UnsavedText(): VNode | null {
  if (drafts.value.size === 0) return null;
  return (
    <Notice health="degraded" title="You have unsaved YAML">
      Copy it before you log in.
      {[...drafts.value.values()].map(({ title, text }) => (
        <div class="row">
          <span class="grow wrap">{title}</span>
          <CopyButton text={text} label={`Copy the text of ${title}`} />
        </div>
      ))}
    </Notice>
  );
}
