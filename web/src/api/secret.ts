// The page secret of `shoal dashboard`. A browser sends the cookie to every port of 127.0.0.1, so the proxy also
// requires this secret, which only this origin can read. A node issues none.
import { readPreference, writePreference } from "../ui/preferences";

const HEADER = "X-Shoal-Dashboard";
const STORAGE_NAME = "proxy-secret";
/** The secret, if the browser has failed to store it. */
let unstored: string | undefined;

/** Stores the secret of a log-in response, if it has one. */
export function storeSecret(headers: Headers): void {
  const secret = headers.get(HEADER);
  if (!secret) return;
  writePreference(STORAGE_NAME, secret);
  unstored = readPreference(STORAGE_NAME) === secret ? undefined : secret;
}

/** Another origin cannot add this header, so the server requires it. */
export function dashboardHeader(): Record<string, string> {
  return { [HEADER]: readSecret() ?? "1" };
}

/** A WebSocket cannot have the header, so it offers the secret as a further subprotocol. */
export function socketProtocols(...protocols: string[]): string[] {
  const secret = readSecret();
  return secret ? [...protocols, `shoal-secret.${secret}`] : protocols;
}

/** Reads the storage each time, because a log-in in another tab replaces the secret. */
function readSecret(): string | undefined {
  return unstored ?? readPreference(STORAGE_NAME);
}
