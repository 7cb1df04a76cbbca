// Measurements that run inside the page, so that they include neither Playwright's polling nor its round trips.
import type { Page } from "@playwright/test";
import { secretHeader } from "../tests/support/dashboard";

interface Probes {
  /** The bytes that all WebSockets of the page have received. */
  streamedBytes: number;
  /** Resolves to the time after the next frame has been drawn. */
  nextPaint: () => Promise<number>;
  /** Resolves to the time after the first frame that has the element, and the text in it. */
  painted: (selector: string, text?: string) => Promise<number>;
  firstView?: Promise<number>;
}

declare global {
  var probes: Probes;
}

/** Call this before the page loads. `firstView` is a selector of the content that makes the page useful. */
export async function installProbes(page: Page, firstView?: string): Promise<void> {
  await page.addInitScript((firstView) => {
    const nextPaint = (): Promise<number> =>
      new Promise((resolve) => requestAnimationFrame(() => setTimeout(() => resolve(performance.now()))));
    const painted = (selector: string, text = ""): Promise<number> =>
      new Promise((resolve, reject) => {
        const observer = new MutationObserver(() => {
          if (![...document.querySelectorAll(selector)].some((element) => element.textContent.includes(text))) return;
          observer.disconnect();
          resolve(nextPaint());
        });
        observer.observe(document, { subtree: true, childList: true, characterData: true });
        setTimeout(() => reject(new Error(`${selector} ${text} did not appear`)), 60_000);
      });
    globalThis.probes = { streamedBytes: 0, nextPaint, painted, firstView: firstView ? painted(firstView) : undefined };
    globalThis.WebSocket = class extends WebSocket {
      constructor(url: string | URL, protocols?: string | string[]) {
        super(url, protocols);
        this.addEventListener("message", ({ data }) => (probes.streamedBytes += data.byteLength ?? 0));
      }
    };
  }, firstView);
}

/** The ms from the start of the navigation to the first view. */
export function timeFirstView(page: Page): Promise<number> {
  return page.evaluate(async () => (await probes.firstView) ?? NaN);
}

/** The compressed size of the scripts and styles that the page has loaded, in KB. */
export function loadedKilobytes(page: Page): Promise<number> {
  return page.evaluate(() =>
    (performance.getEntriesByType("resource") as PerformanceResourceTiming[])
      .filter(({ name }) => name.includes("/ui/assets/"))
      .reduce((sum, { encodedBodySize }) => sum + encodedBodySize / 1000, 0),
  );
}

/** The ms from sending a create request to the frame that shows the new row. This includes the Raft commit. */
export function timeCreation(page: Page, path: string, object: { metadata: { name: string } }): Promise<number> {
  return page.evaluate(
    async ({ path, object, secret }) => {
      const shown = probes.painted("tbody a", object.metadata.name);
      const headers = { ...secret, "Content-Type": "application/json" };
      const start = performance.now();
      const response = await fetch(`/ui/api${path}`, { method: "POST", headers, body: JSON.stringify(object) });
      if (!response.ok) throw new Error(await response.text());
      return (await shown) - start;
    },
    { path, object, secret: secretHeader(page.context()) },
  );
}

/** Scrolls the list by `pixels` in each frame, and returns the ms between frames. */
export function timeScrolling(page: Page, pixels: number, frames: number): Promise<number[]> {
  return page.locator(".resources-scroll").evaluate(
    async (list, { pixels, frames }) => {
      const intervals: number[] = [];
      let last = await new Promise<number>(requestAnimationFrame);
      while (intervals.length < frames) {
        list.scrollTop = (list.scrollTop + pixels) % (list.scrollHeight - list.clientHeight);
        const now = await new Promise<number>(requestAnimationFrame);
        intervals.push(now - last);
        last = now;
      }
      return intervals;
    },
    { pixels, frames },
  );
}

/** Types the text into the filter and deletes it again. Returns the ms from each key to the next frame. */
export function timeTyping(page: Page, text: string): Promise<number[]> {
  return page.getByRole("searchbox", { name: /^Filter/ }).evaluate(async (input: HTMLInputElement, text) => {
    const times: number[] = [];
    for (let step = 1; step <= 2 * text.length; step += 1) {
      const start = performance.now();
      input.value = text.slice(0, text.length - Math.abs(text.length - step));
      input.dispatchEvent(new Event("input", { bubbles: true }));
      times.push((await probes.nextPaint()) - start);
    }
    return times;
  }, text);
}

/** The ms from a click on a column's header to the next frame. */
export function timeSorting(page: Page, column: string): Promise<number> {
  return page.getByRole("button", { name: column, exact: true }).evaluate(async (button: HTMLElement) => {
    const start = performance.now();
    button.click();
    return (await probes.nextPaint()) - start;
  });
}

/** The ms between frames, until the page has received that many bytes since it was loaded. */
export function timeStreaming(page: Page, bytes: number): Promise<number[]> {
  return page.evaluate(async (bytes) => {
    const intervals: number[] = [];
    let last = performance.now();
    const deadline = last + 300_000;
    while (probes.streamedBytes < bytes) {
      if (last > deadline) throw new Error(`only ${probes.streamedBytes} bytes arrived`);
      await new Promise(requestAnimationFrame);
      intervals.push(performance.now() - last);
      last = performance.now();
    }
    return intervals;
  }, bytes);
}

/** The size of the JavaScript heap in MB, after a garbage collection. */
export async function heapMegabytes(page: Page): Promise<number> {
  await page.requestGC();
  const session = await page.context().newCDPSession(page);
  return (await session.send("Runtime.getHeapUsage")).usedSize / 1e6;
}
