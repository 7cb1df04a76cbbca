// A log viewer for any set of containers: search, range, display options and download.
import { Clock, Download, TextWrap } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Query } from "../../api/objects";
import { send } from "../../api/request";
import { Button, Card, SearchField, Select, useAction, useQueryParameter } from "../../ui";
import { readPreference, writePreference } from "../../ui/preferences";
import { useLogs } from "./hooks";
import { searchPattern } from "./lines";
import { LogPanel } from "./LogPanel";
import { MAX_SOURCES } from "./session";
import { logPath, type LogSource } from "./sources";

const DOWNLOAD_TIMEOUT_MS = 600_000;
const RANGES: readonly { value: string; label: string; query: Query }[] = [
  { value: "1000", label: "Last 1,000 lines", query: { tailLines: 1000 } },
  { value: "10000", label: "Last 10,000 lines", query: { tailLines: 10_000 } },
  { value: "5m", label: "Last 5 minutes", query: { sinceSeconds: 300 } },
  { value: "1h", label: "Last hour", query: { sinceSeconds: 3600 } },
  { value: "all", label: "Whole log", query: {} },
];

export interface LogViewerProps {
  sources: readonly LogSource[];
  /** Identifies the user's choice of sources. A change discards the loaded lines. */
  selection: string;
  /** Shown if there are no sources. */
  emptyReason: string;
  /** The controls that select the sources. */
  children?: ComponentChildren;
}

export function LogViewer({ sources, selection, emptyReason, children }: LogViewerProps): VNode {
  const [search, setSearch] = useQueryParameter("grep");
  const [range, setRange] = useQueryParameter("lines", "1000");
  const [showTime, toggleTime] = useToggle("log-time", innerWidth > 720);
  const [wrap, toggleWrap] = useToggle("log-wrap", true);
  // The text for which the user asked to search the whole log.
  const [deepSearch, setDeepSearch] = useState("");
  const only = deepSearch === search ? search : "";
  const key = JSON.stringify([selection, range, only]);
  const options = useMemo(() => {
    const query = only ? {} : RANGES.find(({ value }) => value === range)?.query;
    return { selection, range: query ?? { tailLines: 1000 }, only: searchPattern(only) };
  }, [selection, range, only]);
  const state = useLogs(sources, options);
  const pattern = useMemo(() => searchPattern(search), [search]);
  const { run, busy } = useAction();
  const onDownload = () =>
    run(() => download(sources.slice(0, MAX_SOURCES)), { failure: "Failed to download the log" });
  return (
    <Card flush class="log-viewer">
      <div class="pod-bar row">
        <SearchField label="Search the log" value={search} onChange={setSearch} />
        {children}
        <Select
          hideLabel
          label="Range"
          options={RANGES}
          value={only ? "all" : range}
          onChange={setRange}
          disabled={only !== ""}
        />
        <div class="row log-options">
          <Button icon={Clock} label="Show timestamps" pressed={showTime} onClick={toggleTime} />
          <Button icon={TextWrap} label="Wrap lines" pressed={wrap} onClick={toggleWrap} />
          <Button
            icon={Download}
            label="Download the whole log"
            busy={busy}
            disabled={sources.length === 0}
            onClick={onDownload}
          />
        </div>
      </div>
      <LogPanel
        key={key}
        {...{ state, pattern, showTime, wrap }}
        onClearSearch={only ? undefined : () => setSearch("")}
        emptyReason={sources.length === 0 ? emptyReason : undefined}
      >
        {sources.length > MAX_SOURCES && (
          <span>
            Reading {MAX_SOURCES} of {sources.length} containers. Select a pod to read the others.
          </span>
        )}
        {pattern && !only && (range !== "all" || state.dropped > 0) && (
          <Button small onClick={() => setDeepSearch(search)}>
            Search the whole log
          </Button>
        )}
      </LogPanel>
    </Card>
  );
}

function useToggle(name: string, fallback: boolean): [boolean, () => void] {
  const [isOn, setOn] = useState(() => (readPreference(name) ?? String(fallback)) === "true");
  const toggle = (): void => {
    writePreference(name, String(!isOn));
    setOn(!isOn);
  };
  return [isOn, toggle];
}

/** Saves the logs as one file. The browser keeps large blobs on disk. */
async function download(sources: readonly LogSource[]): Promise<void> {
  const parts: BlobPart[] = [];
  for (const source of sources) {
    const signal = AbortSignal.timeout(DOWNLOAD_TIMEOUT_MS);
    const response = await send(logPath(source, { timestamps: true }), { accept: "*/*", signal });
    if (sources.length > 1) parts.push(`==> ${source.pod}/${source.container} <==\n`);
    parts.push(await response.blob());
  }
  const pods = new Set(sources.map(({ pod }) => pod));
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = `${(pods.size === 1 ? sources[0]?.pod : sources[0]?.namespace) ?? "pods"}.log`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), DOWNLOAD_TIMEOUT_MS);
}
