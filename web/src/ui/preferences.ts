// Settings that the browser retains. If the browser blocks storage, they last until the page is reloaded.

export function readPreference(name: string): string | undefined {
  try {
    return localStorage.getItem(`shoal.${name}`) ?? undefined;
  } catch {
    return undefined;
  }
}

export function writePreference(name: string, value: string): void {
  try {
    localStorage.setItem(`shoal.${name}`, value);
  } catch {
    // Storage is blocked or full.
  }
}
