// Formats quantities and times for display. A value that is missing or not finite becomes a dash.

export const MISSING = "–";
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const TIME_UNITS = [
  ["d", 86_400],
  ["h", 3600],
  ["m", 60],
  ["s", 1],
] as const;

function isFiniteNumber(value: number | undefined): value is number {
  return Number.isFinite(value);
}

/** Keeps three significant digits, and all digits before the decimal point. */
function round(value: number): string {
  return String(Math.abs(value) >= 100 ? Math.round(value) : Number(value.toPrecision(3)));
}

/** For example "1.5 GiB". */
export function formatBytes(bytes: number | undefined): string {
  if (!isFiniteNumber(bytes)) return MISSING;
  const magnitude = Math.floor(Math.log2(Math.max(Math.abs(bytes), 1)) / 10);
  const power = Math.min(magnitude, BYTE_UNITS.length - 1);
  return `${power === 0 ? Math.round(bytes) : round(bytes / 1024 ** power)} ${BYTE_UNITS[power] ?? ""}`;
}

/** Uses the notation of Kubernetes: "250m" below one core, otherwise "1.5". */
export function formatCores(cores: number | undefined): string {
  if (!isFiniteNumber(cores)) return MISSING;
  if (cores === 0 || Math.abs(cores) >= 0.9995) return round(cores);
  const millicores = cores * 1000;
  return `${Math.abs(millicores) >= 10 ? Math.round(millicores) : Number(millicores.toPrecision(2))}m`;
}

/** For example "850ms", "4.2s" or "3m 20s". */
export function formatDuration(milliseconds: number | undefined): string {
  if (!isFiniteNumber(milliseconds)) return MISSING;
  if (milliseconds < 10) return `${Number(Math.max(milliseconds, 0).toFixed(1))}ms`;
  if (milliseconds < 999.5) return `${Math.round(milliseconds)}ms`;
  if (milliseconds < 10_000) return `${Number((milliseconds / 1000).toFixed(1))}s`;
  let seconds = Math.round(milliseconds / 1000);
  const parts = TIME_UNITS.map(([unit, size]) => {
    const count = Math.floor(seconds / size);
    seconds %= size;
    return count > 0 ? `${count}${unit}` : "";
  });
  const first = parts.findIndex(Boolean);
  return parts
    .slice(first, first + 2)
    .join(" ")
    .trim();
}

/** A duration in its largest unit, such as "45s", "12m" or "3d". */
export function formatAge(milliseconds: number | undefined): string {
  if (!isFiniteNumber(milliseconds)) return MISSING;
  const seconds = Math.max(milliseconds / 1000, 0);
  const [unit, size] = TIME_UNITS.find(([, size]) => seconds >= size) ?? ["s", 1];
  return `${Math.floor(seconds / size)}${unit}`;
}

/** Formats a ratio: 0.42 is "42%". */
export function formatPercent(ratio: number | undefined): string {
  if (!isFiniteNumber(ratio)) return MISSING;
  return ratio > 0 && ratio < 0.005 ? "<1%" : `${Math.round(ratio * 100)}%`;
}

/** For example "1 pod" or "1,200 pods". */
export function formatCount(count: number, singular: string, plural = `${singular}s`): string {
  return `${count.toLocaleString("en-US")} ${count === 1 ? singular : plural}`;
}

const DATE_AND_TIME = new Intl.DateTimeFormat(undefined, {
  dateStyle: "medium",
  timeStyle: "medium",
  hourCycle: "h23",
});
const TIME_OF_DAY = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

/** The local date and time of an RFC 3339 timestamp, or of milliseconds since the epoch. */
export function formatTime(time: string | number | undefined): string {
  const date = new Date(time ?? NaN);
  return Number.isNaN(date.getTime()) ? MISSING : DATE_AND_TIME.format(date);
}

/** Like `formatTime`, without the date. */
export function formatClock(time: string | number | undefined): string {
  const date = new Date(time ?? NaN);
  return Number.isNaN(date.getTime()) ? MISSING : TIME_OF_DAY.format(date);
}

/** Starts with a capital letter and ends with a full stop. */
export function toSentence(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1) + (/[.!?]$/.test(text) ? "" : ".");
}
