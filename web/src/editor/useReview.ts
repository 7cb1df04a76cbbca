// The state of a review: the dry runs, the pod forecast, and then the writes.
import { useRef, useState } from "preact/hooks";
import type { Loadable } from "../api/objects";
import { ApiError, toError } from "../api/request";
import { toast } from "../ui";
import { commit } from "./changes";
import { type Change, forecastPods, isPending, type PodForecast } from "./review";

export interface Review {
  /** Defined while the dialog is open. */
  changes?: readonly Change[];
  forecast: Loadable<PodForecast>;
  /** Why the text could not be reviewed. */
  error?: Error;
  isBusy: boolean;
  start: (prepare: () => Promise<Change[]>) => Promise<void>;
  apply: () => Promise<void>;
  /** Closes the dialog and clears the error. Writes that have begun continue. */
  close: () => void;
}

/** `onApplied` runs when every object of the text has been written or needs no change. */
export function useReview(onApplied: () => void): Review {
  const [changes, setChanges] = useState<readonly Change[]>();
  const [forecast, setForecast] = useState<Loadable<PodForecast>>({ loading: false });
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const forecastCount = useRef(0);

  const show = async (next: readonly Change[]): Promise<void> => {
    const count = ++forecastCount.current;
    setChanges(next);
    setForecast({ loading: true });
    const result = await forecastPods(next).then(
      (data) => ({ data }),
      (thrown: unknown) => ({ error: toError(thrown) }),
    );
    if (count === forecastCount.current) setForecast({ loading: false, ...result });
  };

  const start = async (prepare: () => Promise<Change[]>): Promise<void> => {
    if (isBusy) return;
    setBusy(true);
    setError(undefined);
    try {
      void show(await prepare());
    } catch (thrown) {
      setError(toError(thrown));
    }
    setBusy(false);
  };

  const apply = async (): Promise<void> => {
    if (isBusy || !changes) return;
    setBusy(true);
    let current = changes;
    for (const [index, change] of changes.entries()) {
      if (!isPending(change)) continue;
      const result = await applyChange(change);
      current = current.with(index, result);
      setChanges(current);
      // Later objects can depend on this object.
      if (!result.stored) break;
    }
    setBusy(false);
    if (current.some(isPending)) {
      toast("Not all changes were applied.", "error");
      void show(current);
    } else if (!current.some(({ error }) => error)) onApplied();
  };

  const close = (): void => {
    setChanges(undefined);
    setError(undefined);
  };
  return { changes, forecast, error, isBusy, start, apply, close };
}

async function applyChange({ manifest, previewer, preview }: Change): Promise<Change> {
  const change = { manifest, previewer, preview };
  try {
    if (!previewer || !preview) return change;
    const result = await commit(previewer, preview);
    return "stale" in result ? { ...change, preview: result.stale, isStale: true } : { ...change, ...result };
  } catch (thrown) {
    const error = toError(thrown);
    const isLost = error instanceof TypeError || error instanceof DOMException;
    const isUnknown = isLost || (error instanceof ApiError && error.code >= 500);
    return {
      ...change,
      error: isUnknown ? new Error(`The write may or may not have succeeded: ${error.message}`) : error,
    };
  }
}
