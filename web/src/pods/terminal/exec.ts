// A command with a terminal in a container, over Kubernetes' WebSocket protocol: each message starts with its channel.
import type { Status } from "kubernetes-types/meta/v1";
import { PODS } from "../../api/builtin";
import { apiPath } from "../../api/objects";
import { API_PREFIX } from "../../api/request";
import { socketProtocols } from "../../api/secret";

const PROTOCOL = "v4.channel.k8s.io";
const STDIN = 0;
const STDOUT = 1;
const ERROR = 3;
const RESIZE = 4;
/** A large paste is sent in messages of this size. */
const MAX_MESSAGE_BYTES = 16 << 10;
const DEFAULT_COMMAND = ["sh", "-c", "export TERM=xterm-256color; [ -x /bin/bash ] && exec /bin/bash; exec sh"];

export interface ExecTarget {
  namespace: string;
  pod: string;
  container: string;
  /** As typed by the user. Empty: bash, or else sh. */
  command: string;
}

export interface ExecHandlers {
  onOpen: () => void;
  onOutput: (bytes: Uint8Array) => void;
  /** Called once with a sentence for the user, unless the caller closes the session first. */
  onEnd: (message: string) => void;
}

export class ExecSession {
  private readonly socket: WebSocket;

  constructor({ namespace, pod, container, command }: ExecTarget, handlers: ExecHandlers) {
    const query = { container, stdin: true, stdout: true, tty: true };
    const path = apiPath(PODS, { namespace, name: pod, subresource: "exec" }, query);
    const words = new URLSearchParams(
      (command.trim() ? splitWords(command) : DEFAULT_COMMAND).map((word) => ["command", word]),
    );
    const address = `${location.origin.replace(/^http/, "ws")}${API_PREFIX}${path}&${words}`;
    this.socket = new WebSocket(address, socketProtocols(PROTOCOL));
    this.socket.binaryType = "arraybuffer";
    // A browser does not reveal the response to a failed handshake.
    let lost = "Failed to start the command: the request was rejected, or the pod's node is unreachable.";
    this.socket.onopen = () => {
      lost = "The connection was lost.";
      handlers.onOpen();
    };
    this.socket.onclose = () => handlers.onEnd(lost);
    this.socket.onmessage = ({ data }: MessageEvent<ArrayBuffer>) => {
      const bytes = new Uint8Array(data);
      if (bytes[0] === STDOUT) handlers.onOutput(bytes.subarray(1));
      if (bytes[0] !== ERROR || bytes.length === 1) return;
      this.close();
      handlers.onEnd(describeEnd(JSON.parse(new TextDecoder().decode(bytes.subarray(1))) as Status));
    };
  }

  write(bytes: Uint8Array): void {
    for (let start = 0; start < bytes.length; start += MAX_MESSAGE_BYTES) {
      this.send(STDIN, bytes.subarray(start, start + MAX_MESSAGE_BYTES));
    }
  }

  resize(columns: number, rows: number): void {
    this.send(RESIZE, new TextEncoder().encode(JSON.stringify({ Width: columns, Height: rows })));
  }

  close(): void {
    this.socket.onopen = this.socket.onclose = this.socket.onmessage = null;
    this.socket.close();
  }

  private send(channel: number, bytes: Uint8Array): void {
    if (this.socket.readyState === WebSocket.OPEN) this.socket.send(Uint8Array.of(channel, ...bytes));
  }
}

/** Splits at spaces outside quotes. Nothing is expanded. */
export function splitWords(command: string): string[] {
  const words = command.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? [];
  return words.map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, "$1$2"));
}

export function describeEnd({ status, message = "", details }: Status): string {
  if (status === "Success") return "The command exited.";
  const code = details?.causes?.find(({ reason }) => reason === "ExitCode")?.message;
  if (code) return `The command exited with code ${code}.`;
  const hint = /not found|no such file/i.test(message) ? " If the image has no shell, enter another command." : "";
  return `Failed to run the command: ${message.replace(/^Internal error occurred: |\.$/g, "")}.${hint}`;
}
