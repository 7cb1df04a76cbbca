// The lines of a log with the search applied, and a status bar. While the user reads earlier lines, the view is frozen.
import { ArrowDownToLine, ScrollText, SearchX } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { Badge, Button, Empty, ErrorState, formatCount, Loading } from "../../ui";
import { filterLines, type LogLine } from "./lines";
import { LogScroller } from "./LogScroller";
import type { LogState } from "./session";
import { sourceColumn } from "./sources";

export interface LogPanelProps {
  state: LogState;
  pattern?: RegExp;
  showTime: boolean;
  wrap: boolean;
  /** Absent if the lines around a match are not loaded. */
  onClearSearch?: () => void;
  /** Why there is no log to read. */
  emptyReason?: string;
  /** Additions to the status bar. */
  children?: ComponentChildren;
}

interface Pause {
  state: LogState;
  /** The pause ends when the search changes. */
  pattern?: RegExp;
  focused?: LogLine;
}

export function LogPanel({
  state,
  pattern,
  showTime,
  wrap,
  onClearSearch,
  emptyReason,
  children,
}: LogPanelProps): VNode {
  const [lastPause, setPause] = useState<Pause>();
  const pause = lastPause?.pattern === pattern ? lastPause : undefined;
  const shown = pause?.state ?? state;
  const lines = useMemo(() => filterLines(shown.lines, pattern), [shown.lines, pattern]);
  const onFollow = (follow: boolean): void => setPause(follow ? undefined : { state, pattern });
  const onFocus = (focused: LogLine): void => {
    setPause({ state: shown, focused });
    onClearSearch?.();
  };
  const unseen = state.added - shown.added;
  const count = formatCount(shown.lines.length, "line");
  return (
    <>
      {lines.length > 0 ? (
        <LogScroller
          {...{ lines, pattern, showTime, wrap, onFollow }}
          sources={sourceColumn(shown.labels)}
          follow={!pause}
          focused={pause?.focused}
          onFocus={pattern && onClearSearch && onFocus}
        />
      ) : (
        <div class="log-placeholder">
          <NoLines state={state} isSearch={pattern !== undefined} reason={emptyReason} />
        </div>
      )}
      <div class="pod-bar row small">
        <StreamStatus state={state} />
        <span class="muted numeric">
          {pattern && onClearSearch ? `${lines.length.toLocaleString("en-US")} of ${count}` : count}
          {shown.dropped > 0 && ` (${formatCount(shown.dropped, "older line")} not shown)`}
        </span>
        {children}
        <span class="grow" />
        <Button small icon={ArrowDownToLine} pressed={!pause} onClick={() => onFollow(pause !== undefined)}>
          {unseen > 0 ? `Follow (${formatCount(unseen, "new line")})` : state.isLive ? "Follow" : "End"}
        </Button>
      </div>
    </>
  );
}

function NoLines({ state, isSearch, reason }: { state: LogState; isSearch: boolean; reason?: string }): VNode {
  const [failure] = state.errors;
  if (failure && state.lines.length === 0) return <ErrorState error={failure.error} />;
  if (state.loading) return <Loading label="Loading the log" />;
  if (isSearch && !reason)
    return (
      <Empty icon={SearchX} title="No line matches">
        Change the search, or select a longer range.
      </Empty>
    );
  return (
    <Empty icon={ScrollText} title="No log lines">
      {reason ?? `Nothing was written in this range.${state.isLive ? " New lines appear here." : ""}`}
    </Empty>
  );
}

function StreamStatus({ state: { errors, loading, isLive } }: { state: LogState }): VNode {
  const [failure] = errors;
  const others = errors.length > 1 ? ` (and ${errors.length - 1} more)` : "";
  if (failure) {
    const text = `Failed to read ${failure.label}${others}: ${failure.error.message}`;
    return (
      <Badge plain health="degraded" title={text}>
        {text}
      </Badge>
    );
  }
  if (!loading && !isLive) return <span>End of log</span>;
  return (
    <Badge plain health={loading ? "progressing" : "healthy"}>
      {loading ? "Loading" : "Live"}
    </Badge>
  );
}
