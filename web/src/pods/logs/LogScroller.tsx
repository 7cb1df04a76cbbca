// A scrolling log that renders only the visible lines.
import type { RefObject, VNode } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { lineAtRow, rowOffsets } from "./layout";
import type { LogLine } from "./lines";
import { LogRow } from "./LogRow";
import type { SourceColumn } from "./sources";

/** These four sizes are also in pods.css. */
const ROW_HEIGHT = 18;
const ROW_PADDING = 24;
const TIME_COLUMNS = 12;
const GAP_COLUMNS = 2;
const OVERSCAN_ROWS = 20;
const RULER = "0".repeat(50);

export interface LogScrollerProps {
  lines: readonly LogLine[];
  sources?: SourceColumn;
  pattern?: RegExp;
  showTime: boolean;
  wrap: boolean;
  /** Keeps the last line in view. */
  follow: boolean;
  /** Called when the user scrolls away from the end, or to the end. */
  onFollow: (follow: boolean) => void;
  /** A line to scroll to and highlight. */
  focused?: LogLine;
  /** Adds a button to each line. */
  onFocus?: (line: LogLine) => void;
}

export function LogScroller(props: LogScrollerProps): VNode {
  const { lines, sources, pattern, showTime, wrap, follow, focused, onFocus } = props;
  const scroller = useRef<HTMLDivElement>(null);
  const size = useSizeInCharacters(scroller);
  const prefix = (showTime ? TIME_COLUMNS + GAP_COLUMNS : 0) + (sources ? sources.width + GAP_COLUMNS : 0);
  const columns = wrap ? Math.max(size.columns - prefix, 10) : Infinity;
  const offsets = useMemo(() => rowOffsets(lines, columns), [lines, columns]);
  const { topRow, onScroll } = useScrollPosition(scroller, offsets, props);
  const rowOf = (index: number): number => offsets[index] ?? 0;
  const total = rowOf(lines.length);
  const top = Math.min(follow ? total : topRow, total - size.rows);
  const first = lineAtRow(offsets, top - OVERSCAN_ROWS);
  const end = Math.min(lineAtRow(offsets, top + size.rows + OVERSCAN_ROWS) + 1, lines.length);
  return (
    <div
      ref={scroller}
      class={wrap ? "log-lines log-scroller" : "log-lines log-scroller log-nowrap"}
      role="log"
      aria-label="Log"
      aria-live="off"
      tabIndex={0}
      onScroll={onScroll}
    >
      <span class="log-ruler" aria-hidden="true" data-text={RULER} />
      <div
        style={{
          paddingTop: `${rowOf(first) * ROW_HEIGHT}px`,
          paddingBottom: `${(total - rowOf(end)) * ROW_HEIGHT}px`,
        }}
      >
        {lines.slice(first, end).map((line) => (
          <LogRow
            key={line}
            {...{ line, showTime, pattern }}
            source={sources?.of(line.source)}
            isFocused={line === focused}
          >
            {onFocus && (
              <button type="button" class="log-context" onClick={() => onFocus(line)}>
                Show in context
              </button>
            )}
          </LogRow>
        ))}
      </div>
    </div>
  );
}

function useSizeInCharacters(scroller: RefObject<HTMLElement | null>): { columns: number; rows: number } {
  const [size, setSize] = useState({ columns: 120, rows: 40 });
  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element) return;
    const observer = new ResizeObserver(() => {
      const characterWidth = (element.firstElementChild?.getBoundingClientRect().width ?? 0) / RULER.length;
      if (characterWidth === 0) return;
      const columns = Math.floor((element.clientWidth - ROW_PADDING) / characterWidth);
      setSize({ columns, rows: Math.ceil(element.clientHeight / ROW_HEIGHT) });
    });
    observer.observe(element);
    return () => observer.disconnect();
  }, [scroller]);
  return size;
}

function useScrollPosition(
  scroller: RefObject<HTMLElement | null>,
  offsets: Uint32Array,
  { lines, follow, focused, onFollow }: LogScrollerProps,
): { topRow: number; onScroll: () => void } {
  const [topRow, setTopRow] = useState(0);
  const lastTop = useRef(0);
  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element || !follow) return;
    element.scrollTop = element.scrollHeight;
    lastTop.current = element.scrollTop;
  });
  useLayoutEffect(() => {
    const element = scroller.current;
    const row = focused && offsets[lines.indexOf(focused)];
    if (!element || row === undefined) return;
    element.scrollTop = row * ROW_HEIGHT - element.clientHeight / 2;
    element.focus({ preventScroll: true });
    lastTop.current = element.scrollTop;
  }, [scroller, focused, lines, offsets]);
  const onScroll = (): void => {
    if (!scroller.current) return;
    const { scrollTop, scrollHeight, clientHeight } = scroller.current;
    const isAtEnd = scrollHeight - scrollTop - clientHeight < ROW_HEIGHT / 2;
    // The effects above also cause scroll events, but those do not move relative to `lastTop`.
    if (follow && !isAtEnd && scrollTop < lastTop.current) onFollow(false);
    if (!follow && isAtEnd && scrollTop > lastTop.current) onFollow(true);
    lastTop.current = scrollTop;
    setTopRow(Math.floor(scrollTop / ROW_HEIGHT));
  };
  return { topRow, onScroll };
}
