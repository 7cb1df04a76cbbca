// Keeps a list current: lists once, watches from the list's revision, and lists again when the revision has expired.
import { signal } from "@preact/signals";
import type { ListMeta, Status } from "kubernetes-types/meta/v1";
import { type KubeObject, type Loadable, withQuery } from "./objects";
import { ApiError, hasCode, request, toError } from "./request";
import { openStream } from "./stream";

const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const PAGE_SIZE = 2000;
/** Changes are published in batches, so that a burst causes few renders. */
const BATCH_MS = 30;
const MIN_RETRY_MS = 250;
const MAX_RETRY_MS = 4000;
/** The interval for resources without a watch, and for lists that the user may not read. */
const POLL_MS = 15_000;

export interface TableColumn {
  name: string;
  type: string;
  format?: string;
  description?: string;
  priority?: number;
}

/** A row of the API's Table output. */
export interface TableRow extends KubeObject {
  cells: unknown[];
}

export interface CollectionState<T> extends Loadable<readonly T[]> {
  /** Only for tables. */
  columns?: readonly TableColumn[];
}

interface Document extends KubeObject {
  metadata?: KubeObject["metadata"] & ListMeta;
  items?: KubeObject[] | null;
  columnDefinitions?: TableColumn[] | null;
  rows?: { cells: unknown[]; object?: KubeObject }[] | null;
}

export class Collection {
  readonly state = signal<CollectionState<KubeObject>>({ loading: true });
  private items = new Map<string, KubeObject>();
  private columns?: TableColumn[];
  private revision?: string;
  private batch = 0;
  private readonly stopped = new AbortController();
  private readonly accept?: string;

  /** `types` are added to the items, which a list sends without them. */
  constructor(
    private readonly path: string,
    private readonly types: Pick<KubeObject, "apiVersion" | "kind">,
    asTable: boolean,
  ) {
    if (asTable) this.accept = TABLE;
    void this.follow();
  }

  stop(): void {
    this.stopped.abort();
  }

  private async follow(): Promise<void> {
    let delay = MIN_RETRY_MS;
    while (!this.stopped.signal.aborted) {
      let isListed = false;
      try {
        if (!this.revision) await this.list();
        isListed = true;
        await this.watch(() => (delay = MIN_RETRY_MS));
      } catch (thrown) {
        const isRefused = [400, 403, 404, 405].some((code) => hasCode(thrown, code));
        if (isRefused || hasCode(thrown, 410)) this.revision = undefined;
        if (isRefused) delay = POLL_MS;
        // Without permission, the old items must disappear. A list without a watch is polled.
        if (isRefused && !isListed) this.state.value = { loading: false, error: toError(thrown) };
        else if (!isListed) this.state.value = { ...this.state.peek(), loading: false, error: toError(thrown) };
      }
      await new Promise((resolve) => setTimeout(resolve, delay));
      delay = Math.min(delay * 2, MAX_RETRY_MS);
    }
  }

  private async list(): Promise<void> {
    const items = new Map<string, KubeObject>();
    const signal = AbortSignal.any([this.stopped.signal, AbortSignal.timeout(120_000)]);
    let page: Document | undefined;
    do {
      const path = withQuery(this.path, { limit: PAGE_SIZE, continue: page?.metadata?.continue });
      page = await request<Document>(path, { accept: this.accept, signal });
      for (const item of this.itemsOf(page, page.items ?? [])) items.set(keyOf(item), item);
    } while (page.metadata?.continue);
    this.items = items;
    this.revision = page.metadata?.resourceVersion;
    this.publish();
  }

  private watch(onOpen: () => void): Promise<void> {
    const { signal } = this.stopped;
    if (signal.aborted) return Promise.resolve();
    const path = withQuery(this.path, { watch: true, allowWatchBookmarks: true, resourceVersion: this.revision });
    const decoder = new TextDecoder();
    let partial = "";
    return new Promise((resolve, reject) => {
      const close = openStream(path, {
        accept: this.accept,
        onOpen,
        onData: (bytes) => {
          const lines = (partial + decoder.decode(bytes, { stream: true })).split("\n");
          partial = lines.pop() ?? "";
          for (const line of lines.filter(Boolean)) this.apply(JSON.parse(line) as { type: string; object: Document });
        },
        onEnd: (error) => {
          signal.removeEventListener("abort", close);
          if (error) reject(error);
          else resolve();
        },
      });
      signal.addEventListener("abort", close);
    });
  }

  private apply({ type, object }: { type: string; object: Document }): void {
    if (type === "ERROR") throw new ApiError((object as Status).code ?? 500, object as Status);
    this.revision = object.metadata?.resourceVersion ?? this.revision;
    if (type === "BOOKMARK") return;
    for (const item of this.itemsOf(object, [object])) {
      if (type === "DELETED") this.items.delete(keyOf(item));
      else this.items.set(keyOf(item), item);
    }
    this.batch ||= window.setTimeout(() => this.publish(), BATCH_MS);
  }

  private itemsOf(document: Document, objects: KubeObject[]): KubeObject[] {
    if (!this.accept) return objects.map((object) => ({ ...this.types, ...object }));
    if (document.kind !== "Table") {
      this.columns = [{ name: "Name", type: "string", format: "name" }];
      return objects.map(({ metadata }) => ({ ...this.types, metadata, cells: [metadata?.name] }));
    }
    if (document.columnDefinitions?.length) this.columns = document.columnDefinitions;
    return (document.rows ?? []).map(({ cells, object }) => ({ ...this.types, metadata: object?.metadata, cells }));
  }

  private publish(): void {
    this.batch = 0;
    this.state.value = { loading: false, data: [...this.items.values()], columns: this.columns };
  }
}

function keyOf({ metadata }: KubeObject): string {
  return `${metadata?.namespace ?? ""}/${metadata?.name ?? ""}`;
}
