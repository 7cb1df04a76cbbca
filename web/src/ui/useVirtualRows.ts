// Computes the visible part of a long list whose rows all have the same height.
import { useCallback, useLayoutEffect, useState } from "preact/hooks";

/** The number of extra rows above and below the visible rows. */
const OVERSCAN = 10;

export interface VirtualRows {
  /** Attach this to the scrolling element. */
  ref: (element: HTMLElement | null) => void;
  element: HTMLElement | null;
  /** Render the rows from `start` up to, but not including, `end`. */
  start: number;
  end: number;
  /** The heights in pixels of the omitted rows, and of all rows. */
  before: number;
  after: number;
  total: number;
  /** Scrolls a row into view. "nearest" does nothing if the row is visible. */
  scrollTo: (index: number, align?: "nearest" | "center") => void;
}

/** `headerHeight` is the height of a sticky header inside the scrolling element. */
export function useVirtualRows(count: number, rowHeight: number, headerHeight = 0): VirtualRows {
  const [element, ref] = useState<HTMLElement | null>(null);
  const [first, setFirst] = useState(0);
  const [visible, setVisible] = useState(Math.ceil(innerHeight / rowHeight));
  useLayoutEffect(() => {
    if (!element) return;
    const measure = (): void => {
      setFirst(Math.floor(element.scrollTop / rowHeight));
      setVisible(Math.ceil(Math.min(element.clientHeight, innerHeight) / rowHeight));
    };
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    element.addEventListener("scroll", measure, { passive: true });
    return () => {
      observer.disconnect();
      element.removeEventListener("scroll", measure);
    };
  }, [element, rowHeight]);
  const scrollTo = useCallback(
    (index: number, align = "nearest") => {
      if (!element) return;
      const top = index * rowHeight;
      const slack = element.clientHeight - headerHeight - rowHeight;
      element.scrollTop =
        align === "center" ? top - slack / 2 : Math.min(top, Math.max(element.scrollTop, top - slack));
    },
    [element, rowHeight, headerHeight],
  );
  // A filter can shorten the list before the browser reports the new scroll position.
  const start = Math.max(Math.min(first, count - visible) - OVERSCAN, 0);
  const end = Math.min(start + visible + 2 * OVERSCAN, count);
  return {
    ref,
    element,
    start,
    end,
    before: start * rowHeight,
    after: (count - end) * rowHeight,
    total: count * rowHeight,
    scrollTo,
  };
}
