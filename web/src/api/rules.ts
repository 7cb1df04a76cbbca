// Evaluates RBAC rules as the server does. The result only decides which controls to offer.
import type { Resource, Target } from "./objects";

/** The status of a SelfSubjectRulesReview. */
export interface Rules {
  /** The rules may allow less than the server does. */
  incomplete?: boolean;
  resourceRules?: { verbs: string[]; apiGroups?: string[]; resources?: string[]; resourceNames?: string[] }[];
  nonResourceRules?: { verbs: string[]; nonResourceURLs?: string[] }[];
}

export function allows(
  rules: Rules,
  verb: string,
  { group, plural }: Pick<Resource, "group" | "plural">,
  { name, subresource }: Target = {},
): boolean {
  const accepted = subresource ? ["*", `${plural}/${subresource}`, `*/${subresource}`] : ["*", plural];
  return (rules.resourceRules ?? []).some(
    (rule) =>
      covers(rule.verbs, verb) &&
      covers(rule.apiGroups, group) &&
      (rule.resources ?? []).some((resource) => accepted.includes(resource)) &&
      (!rule.resourceNames?.length || (name !== undefined && rule.resourceNames.includes(name))),
  );
}

/** For paths that are not resources, such as `/metrics`. */
export function allowsPath(rules: Rules, verb: string, path: string): boolean {
  const isMatch = (url: string): boolean => (url.endsWith("*") ? path.startsWith(url.slice(0, -1)) : url === path);
  return (rules.nonResourceRules ?? []).some((rule) => covers(rule.verbs, verb) && rule.nonResourceURLs?.some(isMatch));
}

function covers(values: string[] | undefined, value: string): boolean {
  return values?.some((each) => each === "*" || each === value) ?? false;
}
