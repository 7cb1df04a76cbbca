// The browser's session: log-in, log-out, and the detection of expiry and revocation.
import { signal } from "@preact/signals";
import { ApiError, toError, unauthorizedCount } from "../api/request";
import { dashboardHeader, storeSecret } from "../api/secret";
import { connection } from "../api/stream";
import { describeLoginError } from "./loginErrors";

const SESSION_PATH = "/ui/auth/session";
const TIMEOUT_MS = 15_000;
const RETRY_MS = 2000;

export interface Session {
  user: { username: string; groups?: string[] };
  expires?: string | null;
  /** The node that serves this browser. */
  node: string;
  /** The default namespace of the kubeconfig or the ServiceAccount. */
  namespace?: string | null;
  via: "proxy" | "code" | "token" | "oidc";
}

export type SessionState =
  | { phase: "checking" }
  | { phase: "unreachable"; error: Error }
  | { phase: "anonymous"; methods: string[]; hasEnded: boolean; message?: string }
  | { phase: "active"; session: Session };

export const sessionState = signal<SessionState>({ phase: "checking" });
/** The reason why the last log-in failed. */
export const loginError = signal<string | undefined>(undefined);

/** The user whose data this page holds in memory. */
let pageUser: string | undefined;
let isChecking = false;
let isCheckDue = false;
let retryTimer = 0;

/** Redeems the code in the address, if any, and then keeps `sessionState` current. */
export function startSession(): void {
  void redeemCode().then(() => {
    unauthorizedCount.subscribe(() => void checkSession());
    // A browser does not report why a WebSocket failed, and a new WebSocket may reach another node.
    connection.subscribe((state) => {
      if (state !== "idle") void checkSession();
    });
    // Another tab may have logged in or out.
    addEventListener("focus", () => void checkSession());
  });
  // A browser does not reload the page if a pasted address differs only in its fragment.
  addEventListener("hashchange", () => void redeemCode().then(checkSession));
}

export async function logIn(token: string): Promise<void> {
  await failIfRejected(await send("POST", { token }));
  const state = await loadSession();
  if (state.phase !== "active") throw new Error("The browser did not store the cookie. Use HTTPS, and allow cookies.");
  adopt(state);
}

export async function logOut(): Promise<void> {
  const response = await send("DELETE");
  if (response.status !== 401) await failIfRejected(response);
  location.assign("/ui/");
}

async function checkSession(): Promise<void> {
  // The response to a request in progress may already be outdated.
  isCheckDue = isChecking;
  if (isChecking) return;
  isChecking = true;
  clearTimeout(retryTimer);
  try {
    adopt(await loadSession());
  } catch (thrown) {
    // An outage does not end the session. The pages retain their last data.
    const { phase } = sessionState.peek();
    if (phase === "checking" || phase === "unreachable") adopt({ phase: "unreachable", error: toError(thrown) });
    retryTimer = window.setTimeout(() => void checkSession(), RETRY_MS);
  }
  isChecking = false;
  if (isCheckDue) await checkSession();
}

async function loadSession(): Promise<SessionState> {
  const response = await send("GET");
  if (response.status === 401) {
    const { methods = [], message } = (await response.json()) as { methods?: string[]; message?: string };
    return { phase: "anonymous", methods, hasEnded: pageUser !== undefined, message };
  }
  await failIfRejected(response);
  return { phase: "active", session: (await response.json()) as Session };
}

function adopt(state: SessionState): void {
  if (state.phase === "active") {
    pageUser ??= state.session.user.username;
    // The same user retains unsaved text. Another user must not see the data in memory.
    if (pageUser !== state.session.user.username) return location.reload();
    loginError.value = undefined;
  }
  sessionState.value = state;
}

async function redeemCode(): Promise<void> {
  const code = takeLoginParameters();
  if (!code) return;
  try {
    const response = await send("POST", { code });
    // The proxy issues the secret even if the cluster is unreachable.
    storeSecret(response.headers);
    await failIfRejected(response);
  } catch (thrown) {
    // The error stays unseen if the browser still has a valid session.
    loginError.value = toError(thrown).message;
  }
}

/** Removes the code and the OIDC error from the address and the history. Returns the code. */
function takeLoginParameters(): string | null {
  const url = new URL(location.href);
  const code = new URLSearchParams(url.hash.slice(1)).get("code");
  const errorCode = url.searchParams.get("login_error");
  loginError.value = describeLoginError(errorCode);
  url.searchParams.delete("login_error");
  if (code !== null || errorCode !== null) history.replaceState(null, "", url.pathname + url.search);
  return code;
}

function send(method: string, body?: object): Promise<Response> {
  return fetch(SESSION_PATH, {
    method,
    headers: { ...dashboardHeader(), ...(body && { "Content-Type": "application/json" }) },
    body: body && JSON.stringify(body),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
}

async function failIfRejected(response: Response): Promise<void> {
  if (response.ok) return;
  const body = await response.text();
  if (response.status !== 401) throw ApiError.fromBody(response.status, body);
  const { message } = JSON.parse(body) as { message?: string };
  throw new Error(message ?? "The credentials are not valid or have expired.");
}
