// Parsing, buffering, searching and laying out logs.
import { expect, test } from "@playwright/test";
import { colorSpans, matchSpans, MAX_SPANS, stripEscapes } from "../../src/pods/logs/ansi";
import { lineAtRow, rowOffsets } from "../../src/pods/logs/layout";
import {
  filterLines,
  LineBuffer,
  LineParser,
  MAX_CHARACTERS,
  MAX_LINE_LENGTH,
  MAX_LINES,
  searchPattern,
} from "../../src/pods/logs/lines";
import { ResumePoint } from "../../src/pods/logs/session";
import { sourceColumn } from "../../src/pods/logs/sources";

const encode = (text: string) => new TextEncoder().encode(text);
const line = (time: number, text = "", source = "a") => ({ time, text, source });

test("log lines survive any split of the stream", () => {
  const bytes = encode("1970-01-01T00:00:01.002500000Z größe\r\nno timestamp\n1970-01-01T00:00:02Z last");
  for (let split = 0; split <= bytes.length; split += 1) {
    const parser = new LineParser("a");
    const lines = [...parser.push(bytes.slice(0, split)), ...parser.push(bytes.slice(split)), ...parser.finish()];
    expect(lines).toEqual([line(1002.5, "größe"), line(1002.5, "no timestamp"), line(2000, "last")]);
  }
});

test("an endless log line is truncated", () => {
  const parser = new LineParser("a");
  for (let count = 0; count < 100; count += 1) expect(parser.push(encode("x".repeat(10_000)))).toEqual([]);
  const texts = parser.push(encode("x\nnext\n")).map(({ text }) => text);
  expect(texts).toEqual([`${"x".repeat(MAX_LINE_LENGTH)} … (line truncated)`, "next"]);
});

for (const length of [100, 10_000]) {
  test(`a 100 MB log with lines of ${length} bytes stays within the buffer's limits`, () => {
    const chunk = encode(`1970-01-01T00:00:01Z ${"x".repeat(length - 22)}\n`.repeat(100_000 / length));
    const parser = new LineParser("a");
    const buffer = new LineBuffer();
    for (let count = 0; count < 1000; count += 1) buffer.add(parser.push(chunk));
    const kept = buffer.snapshot().length;
    expect(kept).toBe(Math.min(MAX_LINES, Math.floor(MAX_CHARACTERS / (length - 22))));
    expect(kept + buffer.dropped).toBe(100_000_000 / length);
  });
}

test("the log buffer merges sources by time and drops the oldest lines", () => {
  const buffer = new LineBuffer(3);
  buffer.add([line(2), line(4)]);
  buffer.add([line(1, "", "b"), line(3, "", "b")]);
  expect(buffer.snapshot().map(({ time }) => time)).toEqual([2, 3, 4]);
});

test("a resumed log skips exactly the lines that it has delivered", () => {
  const resume = new ResumePoint();
  const deliver = (...times: number[]) => times.filter((time) => resume.isNew(line(time)));
  expect(deliver(1, 2, 2)).toEqual([1, 2, 2]);
  resume.rewind();
  // The last line was written after the node's clock stepped back.
  expect(deliver(1, 2, 2, 2, 3, 1)).toEqual([2, 3, 1]);
});

test("a log search is literal and ignores case", () => {
  const lines = [line(1, "A.* (b"), line(2, "ab")];
  expect(filterLines(lines, searchPattern("a.* ("))).toEqual([lines[0]]);
  expect(filterLines(lines, searchPattern("AB"))).toEqual([lines[1]]);
  expect(matchSpans("xAx", /a/i)).toEqual([{ text: "x" }, { text: "A", isMatch: true }, { text: "x" }]);
});

test("log colors become spans, and other control sequences are removed", () => {
  const text = "\x1b[1;31mbad\x1b[0m \x1b]8;;https://example.com\x07link\x1b[2J\u202e\x1b[38;5;31m!";
  expect(stripEscapes(text)).toBe("bad link!");
  expect(colorSpans(text).filter(({ color }) => color)).toEqual([{ text: "bad", color: "red", isBold: true }]);
  expect(colorSpans("\x1b[31mx".repeat(3000))).toHaveLength(MAX_SPANS + 1);
});

test("wrapped log lines take several rows", () => {
  const offsets = rowOffsets([line(0, ""), line(0, "x".repeat(21)), line(0, "x".repeat(10))], 10);
  expect([...offsets]).toEqual([0, 1, 4, 5]);
  expect([-5, 0, 1, 3, 4, 99].map((row) => lineAtRow(offsets, row))).toEqual([0, 0, 1, 1, 2, 2]);
});

test("log source labels lose their shared prefix", () => {
  for (const [labels, expected] of [
    [["web-abc-x1", "web-abc-y2"], "x1"],
    [["web-abc-x1", "web-abd-y2"], "abc-x1"],
    [["web/app", "web/proxy"], "app"],
    [["db-0", "db-1"], "db-0"],
    [["web"], undefined],
  ] as const) {
    expect(sourceColumn(labels)?.of(labels[0]).text).toBe(expected);
  }
});
