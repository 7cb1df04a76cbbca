// Turns the colors of a log line (ECMA-48 SGR) and the matches of a search into spans. Other sequences are removed.
/* eslint-disable no-control-regex -- This file exists to handle control characters. */

/** The rest of a line with more spans is plain text. */
export const MAX_SPANS = 200;
/** CSI, OSC and two-character sequences. */
const ESCAPE = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~])/g;
/** Control characters except the tab, and the bidirectional overrides, which could reorder a line. */
const CONTROL = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g;
const COLORS = ["gray", "red", "green", "yellow", "blue", "magenta", "cyan"];

export interface Style {
  color?: string;
  isBold?: boolean;
}

export interface Span extends Style {
  text: string;
  isMatch?: boolean;
}

export function stripEscapes(text: string): string {
  return text.search(CONTROL) < 0 ? text : text.replace(ESCAPE, "").replace(CONTROL, "");
}

export function colorSpans(styled: string): Span[] {
  const spans: Span[] = [];
  let style: Style = {};
  let position = 0;
  for (const { 0: sequence, index } of styled.matchAll(ESCAPE)) {
    if (spans.length >= MAX_SPANS) break;
    if (index > position) spans.push({ ...style, text: stripEscapes(styled.slice(position, index)) });
    position = index + sequence.length;
    if (sequence[1] === "[" && sequence.endsWith("m")) style = applyCodes(style, sequence.slice(2, -1));
  }
  if (position < styled.length) spans.push({ ...style, text: stripEscapes(styled.slice(position)) });
  return spans;
}

export function matchSpans(text: string, pattern: RegExp): Span[] {
  const spans: Span[] = [];
  let position = 0;
  for (const { 0: match, index } of text.matchAll(new RegExp(pattern, "gi"))) {
    if (spans.length >= MAX_SPANS) break;
    if (index > position) spans.push({ text: text.slice(position, index) });
    spans.push({ text: match, isMatch: true });
    position = index + match.length;
  }
  if (position < text.length) spans.push({ text: text.slice(position) });
  return spans;
}

/** Backgrounds and exact colors are ignored, so that the text stays readable in both themes. */
function applyCodes(style: Style, parameters: string): Style {
  const codes = parameters.split(";").map(Number);
  let { color, isBold } = style;
  for (let index = 0; index < codes.length; index += 1) {
    const code = codes[index] ?? 0;
    if (code === 0 || code === 38 || code === 39) color = undefined;
    if (code === 0 || code === 22) isBold = undefined;
    if (code === 1) isBold = true;
    if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) color = COLORS[code % 10];
    if (code === 38 || code === 48) index += codes[index + 1] === 5 ? 2 : 4;
  }
  return { color, isBold };
}
