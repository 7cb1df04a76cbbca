// One line of a log: its time, its source and its text.
import type { ComponentChildren, VNode } from "preact";
import { colorSpans, matchSpans, type Span } from "./ansi";
import type { LogLine } from "./lines";
import "../pods.css";

const SOURCE_COLORS = 6;

export interface LogRowProps {
  line: LogLine;
  showTime: boolean;
  /** The label of the line's source, and the width of that column in characters. */
  source?: { text: string; width: number; color: number };
  pattern?: RegExp;
  isFocused?: boolean;
  children?: ComponentChildren;
}

export function LogRow({ line, showTime, source, pattern, isFocused, children }: LogRowProps): VNode {
  const spans = pattern ? matchSpans(line.text, pattern) : line.styled ? colorSpans(line.styled) : undefined;
  const date = new Date(line.time);
  return (
    <div class={isFocused ? "log-row log-focused" : "log-row"}>
      {showTime && (
        <span class="log-time" title={date.toISOString()}>
          {date.toTimeString().slice(0, 8)}.{String(date.getMilliseconds()).padStart(3, "0")}
        </span>
      )}
      {source && (
        <span
          class="log-source"
          title={line.source}
          style={{ width: `${source.width}ch`, color: `var(--series-${(source.color % SOURCE_COLORS) + 1})` }}
        >
          {source.text}
        </span>
      )}
      <span class={line.isNote ? "log-text log-note" : "log-text"}>{spans?.map(renderSpan) ?? line.text}</span>
      {children}
    </div>
  );
}

function renderSpan({ text, color, isBold, isMatch }: Span): ComponentChildren {
  if (isMatch) return <mark>{text}</mark>;
  const styled = isBold ? <b>{text}</b> : text;
  return color ? <span class={`log-${color}`}>{styled}</span> : styled;
}
