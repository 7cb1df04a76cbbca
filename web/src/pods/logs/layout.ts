// The positions of log lines in a monospace font, computed without the DOM so that 100,000 lines cost little.
import type { LogLine } from "./lines";

/** The first row of each line, followed by the number of all rows. Lines wrap after `columns` characters. */
export function rowOffsets(lines: readonly LogLine[], columns: number): Uint32Array {
  const offsets = new Uint32Array(lines.length + 1);
  let row = 0;
  lines.forEach(({ text }, index) => {
    row += Math.max(1, Math.ceil(text.length / columns));
    offsets[index + 1] = row;
  });
  return offsets;
}

/** The index of the line that covers a row. Rows outside the log give the first or the last line. */
export function lineAtRow(offsets: Uint32Array, row: number): number {
  let low = 0;
  let high = offsets.length - 2;
  while (low < high) {
    const middle = (low + high + 1) >> 1;
    if ((offsets[middle] ?? 0) <= row) low = middle;
    else high = middle - 1;
  }
  return low;
}
