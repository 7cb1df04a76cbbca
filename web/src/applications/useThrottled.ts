// Limits how often an expensive view follows its data.
import { useEffect, useRef, useState } from "preact/hooks";

/** Returns `value`, but a new one at most once per interval. A new `key`, the first value and `undefined` pass at once. */
export function useThrottled<T>(value: T | undefined, key: string, intervalMs: number): T | undefined {
  const last = useRef({ value, key, time: 0 });
  const [renders, setRenders] = useState(0);
  const waitMs = last.current.time + intervalMs - performance.now();
  const isUrgent = key !== last.current.key || value === undefined || last.current.value === undefined;
  if (isUrgent || (value !== last.current.value && waitMs <= 0)) last.current = { value, key, time: performance.now() };
  const isHeld = value !== last.current.value;
  useEffect(() => {
    if (!isHeld) return;
    const timer = setTimeout(() => setRenders(renders + 1), waitMs);
    return () => clearTimeout(timer);
  });
  return last.current.value;
}
