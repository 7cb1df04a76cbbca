// The addresses of pages. Each page keeps its tab, filter and sort order in the query, so that every view has a link.
import { type KubeObject, qualifiedName, type Query, type Resource, withQuery } from "./api/objects";

/** Stands for "no namespace" in a path. It is not a valid namespace name. */
export const NO_NAMESPACE = "-";

type Named = Pick<Resource, "group" | "plural">;

function page(segments: string[], query: Query = {}): string {
  return withQuery(`/ui/${segments.map(encodeURIComponent).join("/")}`, query);
}

export const links = {
  overview: (): string => page([]),
  applications: (): string => page(["applications"]),
  cluster: (tab?: string): string => page(["cluster"], { tab }),
  kinds: (): string => page(["resources"]),
  list: (resource: Named, query?: Query): string => page(["resources", qualifiedName(resource)], query),
  object: (resource: Named, namespace: string | undefined, name: string, query?: Query): string =>
    page(["resources", qualifiedName(resource), namespace || NO_NAMESPACE, name], query),
  of: (resource: Named, { metadata }: KubeObject, query?: Query): string =>
    links.object(resource, metadata?.namespace, metadata?.name ?? "", query),
  create: (): string => page(["create"]),
};
