// Requests to the Kubernetes API through the dashboard's prefix, as the user of the session.
import { signal } from "@preact/signals";
import type { Status } from "kubernetes-types/meta/v1";
import { dashboardHeader } from "./secret";

export const API_PREFIX = "/ui/api";
export const FIELD_MANAGER = "shoal-dashboard";
export const MERGE_PATCH = "application/merge-patch+json";
export const STRATEGIC_PATCH = "application/strategic-merge-patch+json";
const TIMEOUT_MS = 60_000;

/** Counts the responses with status 401. The frame then checks the session. */
export const unauthorizedCount = signal(0);

/** A failure that the server reported. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    readonly status: Status,
  ) {
    super(status.message ?? `The server responded with status ${code}.`);
  }

  static fromBody(code: number, body: string): ApiError {
    if (code === 401) unauthorizedCount.value += 1;
    try {
      const status = JSON.parse(body) as Status;
      if (status.kind === "Status") return new ApiError(code, status);
    } catch {
      // A proxy in between responds with text.
    }
    return new ApiError(code, { message: body.slice(0, 500).trim() || undefined });
  }
}

export function hasCode(error: unknown, code: number): boolean {
  return error instanceof ApiError && error.code === code;
}

/** Whether the server rejected the request itself, so that repeating it soon is useless. */
export function isRefusal(error: unknown): boolean {
  return [400, 403, 404, 405, 406, 422].some((code) => hasCode(error, code));
}

export function toError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

export interface RequestOptions {
  method?: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  /** A string is sent as it is, and anything else as JSON. */
  body?: unknown;
  contentType?: string;
  accept?: string;
  /** Replaces the default timeout. */
  signal?: AbortSignal;
  /** Receives each `Warning` header. */
  onWarning?: (text: string) => void;
}

/** Sends a request to an API path such as `/api/v1/pods`. Throws an `ApiError` unless it succeeds. */
export async function send(path: string, options: RequestOptions = {}): Promise<Response> {
  const { method = "GET", body, contentType = "application/json", accept = "application/json" } = options;
  const response = await fetch(API_PREFIX + path, {
    method,
    headers: { ...dashboardHeader(), Accept: accept, ...(body === undefined ? {} : { "Content-Type": contentType }) },
    body: body === undefined || typeof body === "string" ? body : JSON.stringify(body),
    signal: options.signal ?? AbortSignal.timeout(TIMEOUT_MS),
  });
  for (const [, text = ""] of (response.headers.get("Warning") ?? "").matchAll(/299 \S+ "((?:[^"\\]|\\.)*)"/g)) {
    options.onWarning?.(text.replace(/\\(.)/g, "$1"));
  }
  if (!response.ok) throw ApiError.fromBody(response.status, await response.text());
  return response;
}

export async function request<T>(path: string, options: RequestOptions = {}): Promise<T> {
  return (await (await send(path, options)).json()) as T;
}
