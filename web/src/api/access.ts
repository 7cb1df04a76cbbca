// The user's permissions, from one SelfSubjectRulesReview per namespace.
import type { SelfSubjectReview } from "kubernetes-types/authentication/v1";
import type { SelfSubjectAccessReview } from "kubernetes-types/authorization/v1";
import type { Loadable, Resource, Target } from "./objects";
import { Poller, stable } from "./poller";
import { request } from "./request";
import { allows, type Rules } from "./rules";
import { useShared } from "./shared";

const AUTHORIZATION = "authorization.k8s.io/v1";
const ADMINISTRATORS = "system:masters";
/** Reviews appear in the audit log, so they are rare. */
const REFRESH_MS = 60_000;
const LINGER_MS = 30_000;
/** A review needs a namespace. This name is invalid, so only ClusterRoleBindings apply to it. */
const CLUSTER_SCOPE = "-";

/** The rules that apply in a namespace; for "", those that apply in the whole cluster. `null` loads nothing. */
export function useRules(namespace: string | null): Loadable<Rules> {
  const spec = { namespace: namespace || CLUSTER_SCOPE };
  return useReview<{ status: Rules }>(AUTHORIZATION, "SelfSubjectRulesReview", namespace === null ? null : spec);
}

/** Like `useCan`, but `undefined` while the answer is unknown. */
export function usePermission(verb: string, resource: Resource | null, target: Target = {}): boolean | undefined {
  const namespace = resource && scopeOf(resource, target);
  const rules = useRules(namespace);
  const isAllowed = resource !== null && rules.data !== undefined && allows(rules.data, verb, resource, target);
  // An authorization webhook can allow requests that no rule lists.
  const mustAsk = resource !== null && !isAllowed && rules.data?.incomplete;
  const { name, subresource } = target;
  const resourceAttributes = { verb, group: resource?.group, resource: resource?.plural, subresource, namespace, name };
  const spec = mustAsk ? { resourceAttributes } : null;
  const review = useReview<SelfSubjectAccessReview>(AUTHORIZATION, "SelfSubjectAccessReview", spec);
  return rules.loading || review.loading ? undefined : isAllowed || (review.data?.allowed ?? false);
}

/** Whether the user may do this; false while that is unknown. Without a namespace, it asks about all namespaces. */
export function useCan(verb: string, resource: Resource | null, target: Target = {}): boolean {
  return usePermission(verb, resource, target) ?? false;
}

/** Whether the user may use the endpoints below `/shoal/v1`. They require a group; no role grants them. */
export function useIsAdministrator(): boolean {
  return useAdministrator().data ?? false;
}

/** Like `useIsAdministrator`, with a loading state. */
export function useAdministrator(): Loadable<boolean> {
  const { data, ...state } = useReview<SelfSubjectReview>("authentication.k8s.io/v1", "SelfSubjectReview", undefined);
  return { ...state, data: data && (data.userInfo?.groups ?? []).includes(ADMINISTRATORS) };
}

/** The status of a review. A `null` spec loads nothing. */
function useReview<T extends { status?: unknown }>(
  apiVersion: string,
  kind: string,
  spec: object | null | undefined,
): Loadable<T["status"]> {
  const path = `/apis/${apiVersion}/${kind.toLowerCase()}s`;
  const body = JSON.stringify({ apiVersion, kind, spec });
  const load = async (): Promise<T["status"]> => (await request<T>(path, { method: "POST", body })).status;
  const state = useShared(spec === null ? null : body, () => new Poller(stable(load), REFRESH_MS), LINGER_MS);
  return state ?? { loading: spec !== null };
}

function scopeOf({ group, plural, namespaced }: Resource, { namespace = "", name = "" }: Target): string {
  // As in Kubernetes, a request for a Namespace is authorized within that namespace.
  if (group === "" && plural === "namespaces") return name;
  return namespaced ? namespace : "";
}
