// Splits a log into lines, and holds the newest lines of several logs in the order of their timestamps.
import { stripEscapes } from "./ansi";

export const MAX_LINES = 100_000;
export const MAX_CHARACTERS = 16 << 20;
/** The rest of a longer line is dropped. */
export const MAX_LINE_LENGTH = 16 << 10;
const TRUNCATED = " … (line truncated)";
const TIMESTAMP = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z /;

export interface LogLine {
  /** In ms, with a fraction. */
  time: number;
  /** The label of the line's log. */
  source: string;
  /** Without escape sequences and control characters. */
  text: string;
  /** The original text, if it has escape sequences. */
  styled?: string;
  /** A remark of the dashboard, which the container did not write. */
  isNote?: boolean;
  /** The last pattern that was tested, and the result. A search of a growing log then reads only the new lines. */
  pattern?: RegExp;
  isMatch?: boolean;
}

/** Parses a response to a request with `timestamps=true`, which arrives in arbitrary pieces. */
export class LineParser {
  private readonly decoder = new TextDecoder();
  private partial = "";
  private time = 0;
  private second = "";
  private secondTime = 0;

  constructor(private readonly source: string) {}

  push(bytes: Uint8Array): LogLine[] {
    const pieces = this.decoder.decode(bytes, { stream: true }).split("\n");
    const isFull = this.partial.length > MAX_LINE_LENGTH;
    pieces[0] = isFull ? this.partial : this.partial + (pieces[0] ?? "");
    this.partial = pieces.pop() ?? "";
    return pieces.map((piece) => this.parse(piece));
  }

  /** Returns the last line if the log does not end with a newline. */
  finish(): LogLine[] {
    return this.partial ? [this.parse(this.partial)] : [];
  }

  private parse(piece: string): LogLine {
    const start = TIMESTAMP.test(piece) ? piece.indexOf(" ") + 1 : 0;
    if (start > 0) {
      if (!this.second || !piece.startsWith(this.second)) {
        this.second = piece.slice(0, 19);
        this.secondTime = Date.parse(`${this.second}Z`) || this.secondTime;
      }
      this.time = this.secondTime + Number(piece.slice(19, start - 2)) * 1000;
    }
    // A slice would keep the whole piece in memory, so the truncated text is copied.
    const isLong = piece.length > MAX_LINE_LENGTH;
    const original = isLong ? [piece.slice(start, MAX_LINE_LENGTH), TRUNCATED].join("") : piece.slice(start);
    const text = stripEscapes(original);
    return { time: this.time, source: this.source, text, styled: original.includes("\x1b") ? original : undefined };
  }
}

export class LineBuffer {
  /** The number of old lines that were dropped to stay within the limits. */
  dropped = 0;
  /** The number of lines ever added. */
  added = 0;
  private lines: LogLine[] = [];
  private characters = 0;
  private isSorted = true;

  constructor(
    private readonly maxLines = MAX_LINES,
    private readonly maxCharacters = MAX_CHARACTERS,
  ) {}

  add(lines: readonly LogLine[]): void {
    for (const line of lines) {
      const last = this.lines.at(-1);
      // The lines of one log keep their order even if the node's clock steps back.
      if (last && last.source !== line.source && last.time > line.time) this.isSorted = false;
      this.lines.push(line);
      this.characters += sizeOf(line);
    }
    this.added += lines.length;
    // Trimming copies the array, so it waits for a surplus.
    if (this.lines.length > this.maxLines * 1.5 || this.characters > this.maxCharacters * 1.5) this.trim();
  }

  snapshot(): readonly LogLine[] {
    this.trim();
    return this.lines.slice();
  }

  private trim(): void {
    if (!this.isSorted) this.lines.sort((left, right) => left.time - right.time);
    this.isSorted = true;
    let count = 0;
    for (const line of this.lines) {
      if (this.lines.length - count <= this.maxLines && this.characters <= this.maxCharacters) break;
      this.characters -= sizeOf(line);
      count += 1;
    }
    if (count > 0) this.lines = this.lines.slice(count);
    this.dropped += count;
  }
}

/** Matches the text literally, ignoring case. A regular expression from the user could block the tab. */
export function searchPattern(text: string): RegExp | undefined {
  return text ? new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i") : undefined;
}

export function filterLines(lines: readonly LogLine[], pattern: RegExp | undefined): readonly LogLine[] {
  if (!pattern) return lines;
  return lines.filter((line) => {
    if (line.pattern !== pattern) line.isMatch = pattern.test(line.text);
    line.pattern = pattern;
    return line.isMatch;
  });
}

function sizeOf({ text, styled }: LogLine): number {
  return text.length + (styled?.length ?? 0);
}
