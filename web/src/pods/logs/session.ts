// Streams the logs of several containers into one buffer. It continues after a restart or a lost connection.
import { signal } from "@preact/signals";
import type { Query } from "../../api/objects";
import { hasCode, isRefusal } from "../../api/request";
import { openStream } from "../../api/stream";
import { LineBuffer, LineParser, type LogLine } from "./lines";
import { logPath, type LogSource } from "./sources";

/** The maximum number of logs that one view reads at a time. */
export const MAX_SOURCES = 30;
/** New lines are published in batches, so that a fast log causes few renders. */
const BATCH_MS = 80;
const MIN_RETRY_MS = 1000;
const MAX_RETRY_MS = 10_000;

export interface LogState {
  lines: readonly LogLine[];
  /** The labels of all logs that were read, including those of pods that no longer exist. */
  labels: readonly string[];
  dropped: number;
  added: number;
  /** Whether a log is still waiting for its first response. */
  loading: boolean;
  isLive: boolean;
  errors: readonly { label: string; error: Error }[];
}

export interface SessionOptions {
  /** `tailLines` and `sinceSeconds` for the first request of each log. */
  range: Query;
  /** Only matching lines enter the buffer, so that a search can cover a log that does not fit. */
  only?: RegExp;
}

export class LogSession {
  readonly state = signal<LogState>({
    lines: [],
    labels: [],
    dropped: 0,
    added: 0,
    loading: true,
    isLive: false,
    errors: [],
  });
  private readonly buffer = new LineBuffer();
  private readonly readers = new Map<string, LogReader>();
  private batch = 0;

  constructor(private readonly options: SessionOptions) {}

  /** The lines of a log that is no longer listed stay in the buffer. */
  update(sources: readonly LogSource[]): void {
    const wanted = new Map(sources.slice(0, MAX_SOURCES).map((source) => [source.key, source]));
    for (const [key, reader] of this.readers) {
      if (wanted.has(key)) continue;
      reader.stop();
      // A log can be listed again, and its reader knows which lines are already in the buffer.
      if (this.readers.size > 4 * MAX_SOURCES) this.readers.delete(key);
    }
    for (const [key, source] of wanted) {
      const reader = this.readers.get(key) ?? new LogReader(source, this.options.range, (lines) => this.add(lines));
      this.readers.set(key, reader);
      reader.update(source);
    }
    this.add([]);
  }

  stop(): void {
    for (const reader of this.readers.values()) reader.stop();
    clearTimeout(this.batch);
  }

  private add(lines: LogLine[]): void {
    const { only } = this.options;
    // A clone does not keep the rest of its network message in memory, as a slice of the message would.
    this.buffer.add(only ? structuredClone(lines.filter(({ text }) => only.test(text))) : lines);
    this.batch ||= window.setTimeout(() => this.publish(), BATCH_MS);
  }

  private publish(): void {
    this.batch = 0;
    const readers = [...this.readers.values()];
    const old = this.state.peek();
    const lines = old.added === this.buffer.added ? old.lines : this.buffer.snapshot();
    this.state.value = {
      lines,
      labels: [...new Set(readers.map(({ source }) => source.label))],
      dropped: this.buffer.dropped,
      added: this.buffer.added,
      loading: readers.some(({ phase, source }) => phase === "opening" || (phase === "open" && !source.isRunning)),
      isLive: readers.some(({ phase, source }) => phase === "open" && source.isRunning),
      errors: readers.flatMap(({ source, error }) => (error ? { label: source.label, error } : [])),
    };
  }
}

/** Removes the lines that a repeated request delivers again. Several lines can have the same timestamp. */
export class ResumePoint {
  /** The time of the last line; 0 before the first. */
  time = 0;
  private countAtTime = 0;
  private toSkip?: number;

  rewind(): void {
    this.toSkip = this.countAtTime;
  }

  isNew({ time }: LogLine): boolean {
    if (this.toSkip !== undefined) {
      if (time < this.time || (time === this.time && this.toSkip-- > 0)) return false;
      this.toSkip = undefined;
    }
    this.countAtTime = time === this.time ? this.countAtTime + 1 : 1;
    this.time = time;
    return true;
  }
}

class LogReader {
  phase: "idle" | "opening" | "open" | "waiting" = "idle";
  error?: Error;
  private readonly resume = new ResumePoint();
  /** The instance for which the last request was sent, and the instance that wrote the last line. */
  private requested?: string;
  private written?: string;
  private cancel?: () => void;
  private delay = MIN_RETRY_MS;

  constructor(
    public source: LogSource,
    private readonly range: Query,
    private readonly emit: (lines: LogLine[]) => void,
  ) {}

  update(source: LogSource): void {
    this.source = source;
    if (this.phase === "idle" && source.instance !== this.requested) this.open();
  }

  stop(): void {
    this.cancel?.();
    if (this.phase !== "idle") this.requested = undefined;
    this.phase = "idle";
    this.error = undefined;
  }

  private open(): void {
    const { source, resume } = this;
    const parser = new LineParser(source.label);
    const range = resume.time ? { sinceTime: new Date(resume.time - 1).toISOString() } : this.range;
    resume.rewind();
    this.requested = source.instance;
    this.phase = "opening";
    this.cancel = openStream(logPath(source, { ...range, timestamps: true, follow: source.isRunning || undefined }), {
      onOpen: () => {
        this.phase = "open";
        this.error = undefined;
        this.emit([]);
      },
      onData: (bytes) => this.receive(parser.push(bytes), source),
      onEnd: (error) => {
        if (!error) this.receive(parser.finish(), source);
        this.end(error);
      },
    });
  }

  private receive(parsed: LogLine[], { instance, label }: LogSource): void {
    const lines = parsed.filter((line) => this.resume.isNew(line));
    const [first] = lines;
    if (!first) return;
    if (this.written && this.written !== instance) {
      lines.unshift({ time: first.time, source: label, text: "The container restarted.", isNote: true });
    }
    this.written = instance;
    this.delay = MIN_RETRY_MS;
    this.emit(lines);
  }

  private end(error: Error | undefined): void {
    // The deletion of a pod is the normal end of its log.
    this.error = this.written && hasCode(error, 404) ? undefined : error;
    this.phase = "idle";
    if (this.source.instance !== this.requested) this.open();
    else if (error ? !isRefusal(error) : this.source.isRunning) {
      const timer = setTimeout(() => this.open(), this.delay);
      this.cancel = () => clearTimeout(timer);
      this.delay = Math.min(this.delay * 2, MAX_RETRY_MS);
      this.phase = "waiting";
    }
    this.emit([]);
  }
}
