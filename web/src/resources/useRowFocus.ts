// Moves the keyboard focus through the rows of a virtual list, most of which are not in the document.
import { useLayoutEffect, useRef } from "preact/hooks";
import type { VirtualRows } from "../ui/useVirtualRows";

/** `aria-rowindex` starts at 1, with the header. */
export const FIRST_ROW_INDEX = 2;
const PAGE_ROWS = 15;

export interface RowFocus {
  focusRow: (index: number) => void;
  onKeyDown: (event: KeyboardEvent) => void;
}

export function useRowFocus({ element, scrollTo }: VirtualRows, count: number): RowFocus {
  /** The row to focus as soon as it is rendered. */
  const wanted = useRef<number | undefined>(undefined);
  const focusWanted = (): void => {
    if (wanted.current === undefined) return;
    const link = element?.querySelector<HTMLElement>(`[aria-rowindex="${wanted.current + FIRST_ROW_INDEX}"] a`);
    link?.focus({ preventScroll: true });
    if (link || wanted.current >= count) wanted.current = undefined;
  };
  useLayoutEffect(focusWanted);
  const focusRow = (index: number): void => {
    wanted.current = Math.max(0, Math.min(index, count - 1));
    scrollTo(wanted.current);
    focusWanted();
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const row = event.target instanceof Element ? event.target.closest("tr") : null;
    const current = wanted.current ?? Number(row?.getAttribute("aria-rowindex") ?? 1) - FIRST_ROW_INDEX;
    const steps: Record<string, number> = {
      ArrowDown: 1,
      j: 1,
      ArrowUp: -1,
      k: -1,
      PageDown: PAGE_ROWS,
      PageUp: -PAGE_ROWS,
      Home: -count,
      End: count,
    };
    const step = steps[event.key];
    if (step === undefined) return;
    event.preventDefault();
    focusRow(current + step);
  };
  return { focusRow, onKeyDown };
}
