// The choice between the light and the dark theme.
import { computed, effect, signal } from "@preact/signals";
import { readPreference, writePreference } from "./preferences";

export type ThemeChoice = "system" | "light" | "dark";

const stored = readPreference("theme");
const systemQuery = matchMedia("(prefers-color-scheme: dark)");
const isSystemDark = signal(systemQuery.matches);
systemQuery.addEventListener("change", ({ matches }) => (isSystemDark.value = matches));

export const themeChoice = signal<ThemeChoice>(stored === "light" || stored === "dark" ? stored : "system");

/** A component that draws on a canvas reads this signal to draw again in the new colours. */
export const isDark = computed(() =>
  themeChoice.value === "system" ? isSystemDark.value : themeChoice.value === "dark",
);

effect(() => {
  document.documentElement.dataset.theme = isDark.value ? "dark" : "light";
});

export function chooseTheme(choice: ThemeChoice): void {
  themeChoice.value = choice;
  writePreference("theme", choice);
}

/** The current value of a variable in theme.css, such as `--accent`. Colours are in hexadecimal notation. */
export function themeColor(variable: string): string {
  const value = getComputedStyle(document.documentElement).getPropertyValue(variable).trim();
  // The minifier shortens #ffffff to #fff, and callers append an alpha channel.
  return /^#\w{3}$/.test(value) ? value.replace(/\w/g, "$&$&") : value;
}
