// Shares one live source of data among all components that ask for the same key.
import type { ReadonlySignal } from "@preact/signals";
import { useLayoutEffect, useState } from "preact/hooks";

/** The most sources that are retained without a user. The oldest is stopped first. */
const MAX_UNUSED = 32;

export interface Source<T> {
  readonly state: ReadonlySignal<T>;
  stop(): void;
  refresh?(): void;
}

interface Entry {
  source: Source<unknown>;
  users: number;
}

const entries = new Map<string, Entry>();
/** The timers that stop unused sources, oldest first. */
const unused = new Map<string, number>();

/**
 * The state of the source with this key; `undefined` for a `null` key and until the source has started.
 * `start` must depend only on the key. An unused source is retained for `lingerMs`, because the next page often needs it.
 */
export function useShared<T>(key: string | null, start: () => Source<T>, lingerMs: number): T | undefined {
  const [, setState] = useState<unknown>();
  // A layout effect starts the request before the browser paints.
  useLayoutEffect(() => {
    if (key === null) return;
    const entry = entries.get(key) ?? { source: start(), users: 0 };
    entries.set(key, entry);
    entry.users += 1;
    clearTimeout(unused.get(key));
    unused.delete(key);
    const unsubscribe = entry.source.state.subscribe(setState);
    return () => {
      unsubscribe();
      entry.users -= 1;
      if (entry.users === 0) retire(key, lingerMs);
    };
    // eslint-disable-next-line react-hooks/exhaustive-deps -- The key determines the other arguments.
  }, [key]);
  return key === null ? undefined : (entries.get(key)?.source.state.peek() as T | undefined);
}

/** Loads the source with this key again, if it has started. */
export function refreshShared(key: string): void {
  entries.get(key)?.source.refresh?.();
}

function retire(key: string, lingerMs: number): void {
  unused.set(
    key,
    window.setTimeout(() => drop(key), lingerMs),
  );
  const [oldest] = unused.keys();
  if (unused.size > MAX_UNUSED && oldest !== undefined) drop(oldest);
}

function drop(key: string): void {
  clearTimeout(unused.get(key));
  unused.delete(key);
  entries.get(key)?.source.stop();
  entries.delete(key);
}
