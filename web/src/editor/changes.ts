// Previews a write with a dry run, and executes it only if it still does what the user reviewed.
import { apiPath, type Resource } from "../api/objects";
import { ApiError, FIELD_MANAGER, hasCode, type RequestOptions, send } from "../api/request";
import { isEqual, type JsonObject, parseJson, stringifyJson, textAt, withMetadata } from "./json";
import { withoutBookkeeping } from "./manifests";
import { changedFields, merge } from "./merge";

/** A controller that writes the status can invalidate the resourceVersion between the read and the write. */
const MAX_ATTEMPTS = 6;
const APPLY_PATCH = "application/apply-patch+yaml";

/** The result of a dry run. */
export interface Preview {
  resource: Resource;
  /** Absent if the object would be created. */
  before?: JsonObject;
  after: JsonObject;
  /** The fields in which the write overrides a concurrent change. */
  conflicts: string[];
  /** The fields that a server-side apply takes from other managers, as the server describes them. */
  takeovers: string[];
  warnings: string[];
  /** Set if no dry run was possible, because the object depends on this other object of the text. */
  dependsOn?: string;
  /** Fails with status 409 if `before` is no longer current. Returns the stored object. */
  write: () => Promise<JsonObject>;
}

export type Previewer = () => Promise<Preview>;

export type Outcome = "create" | "update" | "none";

export function outcomeOf({ before, after }: Pick<Preview, "before" | "after">): Outcome {
  if (!before) return "create";
  return isEqual(withoutBookkeeping(before), withoutBookkeeping(after)) ? "none" : "update";
}

/** Previews the update that applies the user's edit, from `base` to `edited`, to the current object. */
export function previewEdit(resource: Resource, base: JsonObject, edited: JsonObject): Promise<Preview> {
  return retryOnConflict(async () => {
    const before = await find(resource, base);
    if (!before || textAt(before, "metadata", "uid") !== textAt(base, "metadata", "uid")) {
      const event = before ? "deleted and created again" : "deleted";
      throw new Error(`The ${resource.kind} was ${event} after you began to edit it. Copy your text to keep it.`);
    }
    const { value, conflicts } = merge(withoutBookkeeping(base), edited, withoutBookkeeping(before));
    const write = writer(resource, withPreconditions(value, before), { method: "PUT" });
    const warnings: string[] = [];
    const after = await write(warnings);
    if (!isEqual(value.status, before.status) && isEqual(after.status, before.status)) {
      warnings.push("The server ignores changes to status.");
    }
    return { resource, before, after, conflicts, takeovers: [], warnings, write: () => write() };
  });
}

/** Previews a server-side apply, or a create if the manifest has only `generateName`. */
export function previewApply(resource: Resource, manifest: JsonObject): Promise<Preview> {
  return retryOnConflict(async () => {
    const isNamed = textAt(manifest, "metadata", "name") !== "";
    const before = isNamed ? await find(resource, manifest) : undefined;
    const body = before ? withPreconditions(manifest, before) : manifest;
    const options: RequestOptions = isNamed ? { method: "PATCH", contentType: APPLY_PATCH } : { method: "POST" };
    const warnings: string[] = [];
    const preview = async (takeovers: string[]): Promise<Preview> => {
      const write = writer(resource, body, options, takeovers.length > 0);
      return {
        resource,
        before,
        after: await write(warnings),
        conflicts: [],
        takeovers,
        warnings,
        write: () => write(),
      };
    };
    try {
      return await preview([]);
    } catch (thrown) {
      const takeovers = managerConflicts(thrown);
      if (!before || takeovers.length === 0) throw thrown;
      return preview(takeovers);
    }
  });
}

/**
 * Writes a change. Concurrent changes to other fields are kept. If the write would now override something that the user
 * has not reviewed, it writes nothing and returns the new preview.
 */
export function commit(previewer: Previewer, reviewed: Preview): Promise<{ stored: JsonObject } | { stale: Preview }> {
  return retryOnConflict(async () => {
    const current = await previewer();
    // An earlier attempt may have succeeded without a response.
    if (outcomeOf(current) === "none") return { stored: current.after };
    return hasSameEffect(reviewed, current) ? { stored: await current.write() } : { stale: current };
  });
}

type Effect = Pick<Preview, "before" | "after" | "conflicts" | "takeovers">;

/** Compares the old values only: the server may generate different new values in each dry run. */
export function hasSameEffect(reviewed: Effect, current: Effect): boolean {
  const summarize = ({ before, after, conflicts, takeovers }: Effect): JsonObject => ({
    uid: textAt(before, "metadata", "uid"),
    overwritten: before ? Object.fromEntries(changedFields(withoutBookkeeping(before), withoutBookkeeping(after))) : {},
    conflicts: conflicts.toSorted(),
    takeovers: takeovers.length,
  });
  return isEqual(summarize(reviewed), summarize(current));
}

/** Reads the current version of an object, with exact integers. */
export async function read(resource: Resource, namespace: string, name: string): Promise<JsonObject> {
  return parseJson(await (await send(apiPath(resource, { namespace, name }))).text()) as JsonObject;
}

async function find(resource: Resource, object: JsonObject): Promise<JsonObject | undefined> {
  try {
    return await read(resource, textAt(object, "metadata", "namespace"), textAt(object, "metadata", "name"));
  } catch (thrown) {
    if (hasCode(thrown, 404)) return undefined;
    throw thrown;
  }
}

/** Returns a function that sends the write. If that function gets a list for warnings, it makes a dry run. */
function writer(resource: Resource, body: JsonObject, options: RequestOptions, force = false) {
  const target = { namespace: textAt(body, "metadata", "namespace"), name: textAt(body, "metadata", "name") };
  return async (dryRunWarnings?: string[]): Promise<JsonObject> => {
    // Without strict validation, the server would drop a misspelled field.
    const query = { fieldManager: FIELD_MANAGER, fieldValidation: "Strict", force: force || undefined };
    const path = apiPath(resource, target, { ...query, dryRun: dryRunWarnings && "All" });
    const onWarning = (text: string): void => void dryRunWarnings?.push(text);
    return parseJson(
      await (await send(path, { ...options, body: stringifyJson(body), onWarning })).text(),
    ) as JsonObject;
  };
}

function withPreconditions(object: JsonObject, current: JsonObject): JsonObject {
  return withMetadata(object, {
    uid: textAt(current, "metadata", "uid") || undefined,
    resourceVersion: textAt(current, "metadata", "resourceVersion") || undefined,
  });
}

function managerConflicts(error: unknown): string[] {
  const causes = error instanceof ApiError && error.code === 409 ? (error.status.details?.causes ?? []) : [];
  return causes
    .filter(({ reason }) => reason === "FieldManagerConflict")
    .map(
      ({ field = "", message = "" }) => `${field.replace(/^\./, "")}: ${message.replace("conflict with", "set by")}`,
    );
}

async function retryOnConflict<T>(attempt: () => Promise<T>): Promise<T> {
  for (let count = 1; ; count += 1) {
    try {
      return await attempt();
    } catch (thrown) {
      if (!hasCode(thrown, 409) || count === MAX_ATTEMPTS) throw thrown;
    }
  }
}
