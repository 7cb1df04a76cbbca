// Decides which pages the frame offers, and which page follows a change of namespace.
import { withQuery } from "../api/objects";
import type { Rules } from "../api/rules";
import { NO_NAMESPACE } from "../links";

/** Every authenticated user may create the reviews in these groups. */
const REVIEW_GROUPS = ["authorization.k8s.io", "authentication.k8s.io"];
const OBJECT_PAGE = /^(\/ui\/resources\/[^/]+)\/([^/]+)\/[^/]+\/?$/;

export function isNamespaceName(text: string): boolean {
  return /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/.test(text);
}

/** Whether the editor is of use. With incomplete rules, an authorization webhook may allow more. */
export function canCreateObjects({ resourceRules = [], incomplete }: Rules): boolean {
  const isUseful = resourceRules.some(
    ({ verbs, apiGroups = [] }) =>
      verbs.some((verb) => verb === "create" || verb === "*") &&
      apiGroups.some((group) => !REVIEW_GROUPS.includes(group)),
  );
  return isUseful || Boolean(incomplete);
}

/** The namespace of the object that a page shows. `undefined` for other pages and for cluster-scoped objects. */
export function namespaceOfPage(path: string): string | undefined {
  const namespace = OBJECT_PAGE.exec(path)?.[2];
  return namespace === NO_NAMESPACE ? undefined : namespace;
}

/** The same page in another namespace. An object of a different namespace gives way to the list of its kind. */
export function addressInNamespace(path: string, query: Record<string, string>, namespace: string): string {
  const current = namespaceOfPage(path);
  if (current && namespace && current !== namespace) return withQuery(path.replace(OBJECT_PAGE, "$1"), { namespace });
  return withQuery(path === "/ui" ? "/ui/" : path, { ...query, namespace });
}

/** The entry whose path is the longest prefix of the page's path. The overview matches only itself. */
export function currentEntry(entries: readonly string[], path: string): string | undefined {
  const pathOf = (href: string): string => href.replace(/\/?(\?.*)?$/, "");
  const matching = entries.filter(
    (href) => path === pathOf(href) || (pathOf(href) !== "/ui" && path.startsWith(`${pathOf(href)}/`)),
  );
  return matching.sort((a, b) => pathOf(b).length - pathOf(a).length)[0];
}
