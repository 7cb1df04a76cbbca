// Carries all watches and logs in one WebSocket, because a browser opens only six HTTP/1.1 connections to a host.
// docs/internals/dashboard.md defines the messages.
import { signal } from "@preact/signals";
import { ApiError, toError } from "./request";
import { socketProtocols } from "./secret";

/** The server sends a heartbeat every 2 s. A dead machine closes no connection. */
const SILENCE_LIMIT_MS = 7000;

/** Longer than the backoff of a watch. */
const ABANDONED_MS = 10_000;

/** "lost" from the failure of the WebSocket until another one opens, or no page needs one. */
export const connection = signal<"idle" | "live" | "lost">("idle");

/** The node that serves the WebSocket, from its first heartbeat on. */
export const streamNode = signal<string | undefined>(undefined);

export interface StreamHandlers {
  accept?: string;
  /** The server has accepted the request. */
  onOpen?: () => void;
  /** The server sends at most one window of bytes beyond those whose promise has settled. */
  onData: (bytes: Uint8Array) => void | Promise<void>;
  /** Called once, unless the caller closes the stream first. The caller decides whether to open it again. */
  onEnd: (error?: Error) => void;
}

interface ServerMessage {
  id?: number;
  type: "opened" | "end" | "error" | "heartbeat";
  code?: number;
  body?: string;
  node?: string;
}

class StreamSocket {
  private readonly socket = new WebSocket(`${location.origin.replace(/^http/, "ws")}/ui/stream`, socketProtocols());
  private readonly streams = new Map<number, StreamHandlers>();
  private unsent: string[] = [];
  private nextId = 1;
  private silence = 0;
  isClosed = false;

  constructor() {
    this.socket.binaryType = "arraybuffer";
    this.socket.onopen = () => {
      connection.value = "live";
      for (const message of this.unsent) this.socket.send(message);
      this.unsent = [];
    };
    this.socket.onmessage = ({ data }: MessageEvent<string | ArrayBuffer>) => {
      this.expectMessage();
      if (typeof data === "string") this.control(JSON.parse(data) as ServerMessage);
      else void this.deliver(new DataView(data).getUint32(0), new Uint8Array(data, 4));
    };
    this.socket.onclose = () => this.fail();
    this.expectMessage();
  }

  open(path: string, handlers: StreamHandlers): () => void {
    const id = this.nextId++;
    this.streams.set(id, handlers);
    this.send({ type: "open", id, path, accept: handlers.accept });
    return () => this.close(id);
  }

  private close(id: number): void {
    if (this.streams.delete(id)) this.send({ type: "close", id });
  }

  private send(message: object): void {
    if (this.socket.readyState === WebSocket.CONNECTING) this.unsent.push(JSON.stringify(message));
    else if (!this.isClosed) this.socket.send(JSON.stringify(message));
  }

  private control({ id = 0, type, code = 500, body = "", node }: ServerMessage): void {
    if (node) streamNode.value = node;
    const stream = this.streams.get(id);
    if (type === "opened") stream?.onOpen?.();
    if (type !== "end" && type !== "error") return;
    this.streams.delete(id);
    stream?.onEnd(type === "end" ? undefined : ApiError.fromBody(code, body));
  }

  private async deliver(id: number, bytes: Uint8Array): Promise<void> {
    const stream = this.streams.get(id);
    try {
      await stream?.onData(bytes);
      if (this.streams.has(id)) this.send({ type: "credit", id, bytes: bytes.length });
    } catch (error) {
      if (!this.streams.has(id)) return;
      this.close(id);
      stream?.onEnd(toError(error));
    }
  }

  private expectMessage(): void {
    clearTimeout(this.silence);
    this.silence = window.setTimeout(() => this.fail(), SILENCE_LIMIT_MS);
  }

  private fail(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    clearTimeout(this.silence);
    this.socket.onopen = this.socket.onmessage = null;
    this.socket.close();
    connection.value = "lost";
    streamNode.value = undefined;
    window.setTimeout(() => {
      if (current === this) connection.value = "idle";
    }, ABANDONED_MS);
    const streams = [...this.streams.values()];
    this.streams.clear();
    for (const stream of streams) stream.onEnd(new Error("The connection to the cluster was lost."));
  }
}

let current: StreamSocket | undefined;

/** Streams the response to a GET of an API path. Returns the function that closes the stream. */
export function openStream(path: string, handlers: StreamHandlers): () => void {
  if (!current || current.isClosed) current = new StreamSocket();
  return current.open(path, handlers);
}
