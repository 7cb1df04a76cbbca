// Loads the last lines of the logs that belong in a timeline. Each log has its own limit, so that a busy container
// cannot displace the last lines of a crashed container.
import type { Pod } from "kubernetes-types/core/v1";
import { useEffect, useRef, useState } from "preact/hooks";
import { isRefusal, send } from "../api/request";
import { LineParser, type LogLine } from "../pods/logs/lines";
import { type DeletedPod, deletedSources, logPath, type LogSource, podSources } from "../pods/logs/sources";

export const EXCERPT_LINES = 100;
export const MAX_EXCERPTS = 40;
const MAX_EXCERPT_BYTES = 256 << 10;
const CONCURRENT_REQUESTS = 3;
const REQUEST_TIMEOUT_MS = 10_000;
const REFRESH_MS = 10_000;

export interface Excerpts {
  lines: readonly LogLine[];
  /** The number of logs that failed to load. */
  failures: number;
}

/** The logs to read, most useful first: crashed containers, then live and recently deleted pods in turn. */
export function excerptSources(pods: readonly Pod[], deletedPods: readonly DeletedPod[]): LogSource[] {
  const crashed = pods.flatMap((pod) => podSources(pod, true));
  // While a container waits for its restart, its current log is the previous one.
  const instances = new Set(crashed.map(({ instance }) => instance));
  const live = pods.flatMap((pod) => podSources(pod, false)).filter(({ instance }) => !instances.has(instance));
  const uids = new Set(pods.map(({ metadata }) => metadata?.uid));
  const deleted = deletedPods.filter(({ uid }) => !uids.has(uid)).flatMap((pod) => deletedSources(pod));
  const ranked = [live, deleted].flatMap((sources) => sources.map((source, rank) => ({ source, rank })));
  return [...crashed, ...ranked.sort((left, right) => left.rank - right.rank).map(({ source }) => source)];
}

export function useExcerpts(sources: readonly LogSource[]): Excerpts {
  const [excerpts, setExcerpts] = useState<Excerpts>({ lines: [], failures: 0 });
  const cache = useRef(new Map<string, LogLine[]>());
  const wanted = JSON.stringify(sources.slice(0, MAX_EXCERPTS));
  useEffect(() => {
    const stopped = new AbortController();
    let timer = 0;
    const refresh = async (): Promise<void> => {
      if (!document.hidden || timer === 0) {
        const loaded = await load(JSON.parse(wanted) as LogSource[], cache.current, stopped.signal);
        if (stopped.signal.aborted) return;
        setExcerpts(loaded);
      }
      timer = window.setTimeout(() => void refresh(), REFRESH_MS);
    };
    void refresh();
    return () => {
      stopped.abort();
      clearTimeout(timer);
    };
  }, [wanted]);
  return excerpts;
}

/** A log that cannot grow is read once. `cache` retains only the logs of `sources`. */
async function load(sources: LogSource[], cache: Map<string, LogLine[]>, stopped: AbortSignal): Promise<Excerpts> {
  const idOf = ({ key, instance, isRunning }: LogSource) => `${key} ${instance} ${isRunning}`;
  const ids = new Set(sources.map(idOf));
  for (const id of cache.keys()) if (!ids.has(id)) cache.delete(id);
  const queue = sources.filter((source) => source.isRunning || !cache.has(idOf(source)));
  let failures = 0;
  const work = async (): Promise<void> => {
    for (let source = queue.shift(); source && !stopped.aborted; source = queue.shift()) {
      try {
        cache.set(idOf(source), await readExcerpt(source, stopped));
      } catch (error) {
        // The log has expired, or its pod has just been deleted.
        if (isRefusal(error)) cache.set(idOf(source), []);
        else failures += 1;
      }
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, work));
  return { lines: [...cache.values()].flat(), failures };
}

async function readExcerpt(source: LogSource, stopped: AbortSignal): Promise<LogLine[]> {
  const path = logPath(source, { timestamps: true, tailLines: EXCERPT_LINES, limitBytes: MAX_EXCERPT_BYTES });
  const signal = AbortSignal.any([stopped, AbortSignal.timeout(REQUEST_TIMEOUT_MS)]);
  const response = await send(path, { accept: "*/*", signal });
  const parser = new LineParser(source.label);
  return [...parser.push(new Uint8Array(await response.arrayBuffer())), ...parser.finish()];
}
