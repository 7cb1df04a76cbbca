// The shapes that all API objects share, and the paths of resources.
import type { ObjectMeta } from "kubernetes-types/meta/v1";

export interface KubeObject {
  apiVersion?: string;
  kind?: string;
  metadata?: ObjectMeta;
}

/** A resource, such as deployments.apps. The core group is "". */
export interface Resource {
  group: string;
  version: string;
  plural: string;
  kind: string;
  namespaced: boolean;
}

/** A value that is being loaded. After a failed refresh it has both the last `data` and an `error`. */
export interface Loadable<T> {
  data?: T;
  error?: Error;
  loading: boolean;
}

export interface Target {
  /** Absent or empty: all namespaces. */
  namespace?: string;
  name?: string;
  subresource?: string;
}

export type Query = Record<string, string | number | boolean | undefined>;

export function apiVersionOf({ group, version }: Pick<Resource, "group" | "version">): string {
  return group ? `${group}/${version}` : version;
}

export function groupOf(apiVersion: string): string {
  return apiVersion.slice(0, Math.max(apiVersion.indexOf("/"), 0));
}

/** The name that kubectl uses, such as `deployments.apps`. */
export function qualifiedName({ group, plural }: Pick<Resource, "group" | "plural">): string {
  return group ? `${plural}.${group}` : plural;
}

export function apiPath(resource: Resource, target: Target = {}, query: Query = {}): string {
  const { namespace, name, subresource } = target;
  const segments = [
    ...(resource.group ? ["apis", resource.group] : ["api"]),
    resource.version,
    ...(resource.namespaced && namespace ? ["namespaces", namespace] : []),
    resource.plural,
    ...(name ? [name] : []),
    ...(subresource ? [subresource] : []),
  ];
  // A browser resolves these segments, so a name from a link could otherwise select another object.
  if (segments.some((segment) => segment === "." || segment === "..")) throw new Error("The name is not valid.");
  return withQuery(`/${segments.map(encodeURIComponent).join("/")}`, query);
}

export function withQuery(path: string, query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const text = new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
  return text ? `${path}${path.includes("?") ? "&" : "?"}${text}` : path;
}
