// An xterm.js screen that is connected to a command in a container. This module is loaded on demand.
import { FitAddon } from "@xterm/addon-fit";
import { type ITheme, Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import type { VNode } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { isDark, themeColor } from "../../ui";
import { ExecSession, type ExecTarget } from "./exec";

const SCROLLBACK_LINES = 5000;
/** A WebSocket has no flow control, so output beyond this backlog is dropped. */
const MAX_PENDING_BYTES = 4 << 20;
const DROPPED = "\r\n\x1b[0m[Output was dropped because it arrived too fast.]\r\n";

export interface ScreenProps {
  /** A new identity starts a new session. */
  target: ExecTarget;
  onOpen: () => void;
  onEnd: (message: string) => void;
}

export function Screen(props: ScreenProps): VNode {
  const { target } = props;
  const host = useRef<HTMLDivElement>(null);
  const latest = useRef(props);
  latest.current = props;
  useEffect(() => (host.current ? connect(host.current, target, () => latest.current) : undefined), [target]);
  return <div ref={host} class="terminal-screen" />;
}

/** Returns the function that ends the session. */
function connect(host: HTMLElement, target: ExecTarget, handlers: () => ScreenProps): () => void {
  const terminal = new Terminal({
    fontFamily: themeColor("--font-mono"),
    fontSize: 13,
    lineHeight: 1.2,
    scrollback: SCROLLBACK_LINES,
    minimumContrastRatio: 4.5,
    // A program must not be able to place links in the dashboard.
    linkHandler: { activate: () => undefined },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  const unsubscribe = isDark.subscribe(() => queueMicrotask(() => (terminal.options.theme = currentTheme())));
  terminal.open(host);
  // The terminal consumes Tab, so Shift+Tab is left to the browser for moving the focus out.
  terminal.attachCustomKeyEventHandler(({ key, shiftKey }) => !(key === "Tab" && shiftKey));
  const session = new ExecSession(target, {
    onOpen: () => {
      session.resize(terminal.cols, terminal.rows);
      terminal.focus();
      handlers().onOpen();
    },
    onOutput: boundedWriter(terminal),
    onEnd: (message) => {
      terminal.options.disableStdin = true;
      handlers().onEnd(message);
    },
  });
  terminal.onData((text) => session.write(new TextEncoder().encode(text)));
  terminal.onBinary((text) => session.write(Uint8Array.from(text, (character) => character.charCodeAt(0))));
  terminal.onResize(({ cols, rows }) => session.resize(cols, rows));
  const observer = new ResizeObserver(() => fit.fit());
  observer.observe(host);
  return () => {
    observer.disconnect();
    unsubscribe();
    session.close();
    terminal.dispose();
  };
}

function boundedWriter(terminal: Terminal): (bytes: Uint8Array) => void {
  let pending = 0;
  let isDropping = false;
  return (bytes) => {
    const isFull = pending > MAX_PENDING_BYTES;
    if (isFull && !isDropping) terminal.write(DROPPED);
    isDropping = isFull;
    if (isFull) return;
    pending += bytes.length;
    terminal.write(bytes, () => (pending -= bytes.length));
  };
}

function currentTheme(): ITheme {
  return {
    background: themeColor("--surface"),
    foreground: themeColor("--text"),
    cursor: themeColor("--accent"),
    cursorAccent: themeColor("--surface"),
    selectionBackground: `${themeColor("--accent")}44`,
    red: themeColor("--failed"),
    green: themeColor("--healthy"),
    yellow: themeColor("--degraded"),
    blue: themeColor("--series-1"),
    magenta: themeColor("--series-5"),
    cyan: themeColor("--series-2"),
  };
}
