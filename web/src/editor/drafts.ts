// Keeps unsaved text while the user visits other pages. It stays in memory, because it can contain secrets.
import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { toast } from "../ui";
import type { JsonObject } from "./json";

/** At the limit, the editor refuses a new edit. It never drops a draft. */
export const MAX_DRAFTS = 20;

export interface Draft {
  /** For example "Deployment shop/web". */
  title: string;
  text: string;
  /** The draft is unsaved while `text` differs from this. */
  originalText: string;
  /** The stored object from which the edit began. */
  base?: JsonObject;
}

/** The unsaved drafts, by the address of their editor. */
export const drafts = signal<ReadonlyMap<string, Draft>>(new Map());

addEventListener("beforeunload", (event) => {
  if (drafts.peek().size > 0) event.preventDefault();
});

export function storeDraft(key: string, draft: Draft | undefined): void {
  const next = new Map(drafts.peek());
  if (draft && draft.text !== draft.originalText) next.set(key, draft);
  else next.delete(key);
  drafts.value = next;
}

/** Like `useState`, but an unsaved draft outlives the component. `key` must not change. */
export function useDraft(key: string): [Draft | undefined, (draft: Draft | undefined) => void] {
  const [draft, setDraft] = useState(drafts.peek().get(key));
  useEffect(
    () => () => {
      const title = drafts.peek().get(key)?.title;
      if (title)
        toast(`${title}: unsaved text. The Create page lists it until you reload or close this tab.`, "warning");
    },
    [key],
  );
  const update = (next: Draft | undefined): void => {
    storeDraft(key, next);
    setDraft(next);
  };
  return [draft, update];
}
