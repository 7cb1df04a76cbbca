// Keeps a list current: lists once, watches from the list's revision, and lists again when the revision has expired.
import { signal } from "@preact/signals";
import type { ListMeta, Status } from "kubernetes-types/meta/v1";
import { type KubeObject, type Loadable, withQuery } from "./objects";
import { ApiError, hasCode, isRefusal, request, toError } from "./request";
import { openStream } from "./stream";

const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const PAGE_SIZE = 2000;
/** The shortest time between two publications, so that a burst causes few renders. A single change does not wait. */
const BATCH_MS = 80;
const LIST_TIMEOUT_MS = 120_000;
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
  /** When the row arrived, in ms. Cells such as "5m" are relative to this time. */
  received: number;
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
  private published = -Infinity;
  private wasWatched = false;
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
    clearTimeout(this.batch);
  }

  private async follow(): Promise<void> {
    let backoff = MIN_RETRY_MS;
    while (!this.stopped.signal.aborted) {
      const started = performance.now();
      const mustPoll = await this.listAndWatch();
      // A watch that opens and fails at once must not reset the backoff.
      if (performance.now() - started > MAX_RETRY_MS) backoff = MIN_RETRY_MS;
      await new Promise((resolve) => setTimeout(resolve, mustPoll ? POLL_MS : backoff));
      backoff = Math.min(backoff * 2, MAX_RETRY_MS);
    }
  }

  /** Returns when the watch ends: true if the server does not allow the list or the watch. */
  private async listAndWatch(): Promise<boolean> {
    try {
      if (!this.revision) await this.list();
    } catch (thrown) {
      // Without permission, the old items must disappear.
      if (isRefusal(thrown)) this.items.clear();
      clearTimeout(this.batch);
      this.batch = 0;
      this.state.value = { ...(isRefusal(thrown) ? {} : this.state.peek()), loading: false, error: toError(thrown) };
      // A node serves a new custom resource shortly after its definition is created.
      return isRefusal(thrown) && !hasCode(thrown, 404);
    }
    if (!this.revision) return true;
    try {
      await this.watch(() => (this.wasWatched = true));
    } catch (thrown) {
      // 504: this node has not reached the revision, which it never will after a restore.
      if (isRefusal(thrown) || hasCode(thrown, 410) || hasCode(thrown, 504)) this.revision = undefined;
      if (!isRefusal(thrown)) return false;
      // If the watch worked before, a permission or the resource is gone: find out now.
      const mustPoll = !this.wasWatched;
      this.wasWatched = false;
      return mustPoll;
    }
    return false;
  }

  private async list(): Promise<void> {
    const items = new Map<string, KubeObject>();
    const signal = AbortSignal.any([this.stopped.signal, AbortSignal.timeout(LIST_TIMEOUT_MS)]);
    let page: Document | undefined;
    do {
      if (page && this.accept && this.state.peek().loading) {
        this.state.value = { loading: true, data: [...items.values()], columns: this.columns };
      }
      const path = withQuery(this.path, { limit: PAGE_SIZE, continue: page?.metadata?.continue });
      page = await request<Document>(path, { accept: this.accept, signal });
      for (const item of this.itemsOf(page, page.items ?? [])) items.set(keyOf(item), this.unchanged(item) ?? item);
    } while (page.metadata?.continue);
    this.items = items;
    this.revision = page.metadata?.resourceVersion;
    this.publish();
  }

  /** The known copy of an object that is listed again. A row can change without its object. */
  private unchanged(item: KubeObject): KubeObject | undefined {
    const known = this.items.get(keyOf(item));
    const version = item.metadata?.resourceVersion;
    return !this.accept && version && known?.metadata?.resourceVersion === version ? known : undefined;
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
    this.batch ||= window.setTimeout(() => this.publish(), Math.max(0, this.published + BATCH_MS - performance.now()));
  }

  private itemsOf(document: Document, objects: KubeObject[]): KubeObject[] {
    if (!this.accept) return objects.map((object) => ({ ...this.types, ...object }));
    const received = Date.now();
    if (document.kind !== "Table") {
      this.columns = [{ name: "Name", type: "string", format: "name" }];
      return objects.map(({ metadata }) => ({ ...this.types, metadata, cells: [metadata?.name], received }));
    }
    if (document.columnDefinitions?.length) this.columns = document.columnDefinitions;
    return (document.rows ?? []).map(({ cells, object }) => ({
      ...this.types,
      metadata: object?.metadata,
      cells,
      received,
    }));
  }

  private publish(): void {
    clearTimeout(this.batch);
    this.batch = 0;
    this.published = performance.now();
    this.state.value = { loading: false, data: [...this.items.values()], columns: this.columns };
  }
}

export function keyOf({ metadata }: KubeObject): string {
  return `${metadata?.namespace ?? ""}/${metadata?.name ?? ""}`;
}
