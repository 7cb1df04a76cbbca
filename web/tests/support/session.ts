// Steps that the log-in tests share.
import { expect, type Page } from "@playwright/test";

export async function expectLoggedIn(page: Page, user: string): Promise<void> {
  await expect(page.getByRole("button", { name: user })).toBeVisible();
}

export async function expectLoggedOut(page: Page): Promise<void> {
  await expect(page.getByRole("heading", { name: "Log in", exact: true })).toBeVisible();
}

/** Opens a WebSocket in the page, and returns whether the server accepted it. */
export function canOpenWebSocket(page: Page, url: string, protocols: string[] = []): Promise<boolean> {
  return page.evaluate(
    ({ url, protocols }) =>
      new Promise<boolean>((resolve) => {
        const socket = new WebSocket(url, protocols);
        socket.onopen = () => resolve(true);
        socket.onclose = () => resolve(false);
      }),
    { url, protocols },
  );
}
