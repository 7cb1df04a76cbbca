// Short messages about the result of an action.
import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import type { VNode } from "preact";
import { HealthIcon } from "./Badge";
import { Button } from "./Button";

const MAX_TOASTS = 4;
const STYLES = {
  success: { health: "healthy", lifetimeMs: 4000 },
  warning: { health: "degraded", lifetimeMs: 12_000 },
  error: { health: "failed", lifetimeMs: 20_000 },
} as const;

type Level = keyof typeof STYLES;

const toasts = signal<readonly { id: number; text: string; level: Level }[]>([]);
let nextId = 0;

function dismiss(id: number): void {
  toasts.value = toasts.value.filter((toast) => toast.id !== id);
}

export function toast(text: string, level: Level = "success"): void {
  const id = nextId++;
  toasts.value = [...toasts.peek().filter((toast) => toast.text !== text), { id, text, level }].slice(-MAX_TOASTS);
  setTimeout(() => dismiss(id), STYLES[level].lifetimeMs);
}

/** The frame renders this once. */
export function Toasts(): VNode {
  return (
    <section class="toasts" aria-label="Notifications" aria-live="polite">
      {toasts.value.map(({ id, text, level }) => (
        <div key={id} class="toast" role={level === "error" ? "alert" : undefined}>
          <HealthIcon health={STYLES[level].health} label={level} />
          <p class="grow wrap">{text}</p>
          <Button variant="ghost" small icon={X} label="Dismiss" onClick={() => dismiss(id)} />
        </div>
      ))}
    </section>
  );
}
