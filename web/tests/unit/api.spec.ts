// Quantities, selectors, RBAC rules, discovery and paths.
import { expect, test } from "@playwright/test";
import type { LabelSelector } from "kubernetes-types/meta/v1";
import { DEPLOYMENTS, NODES, PODS, SECRETS } from "../../src/api/builtin";
import { findResource, parseDiscovery, resourceNamed } from "../../src/api/catalog";
import { apiPath, groupOf } from "../../src/api/objects";
import { parseQuantity } from "../../src/api/quantity";
import { allows } from "../../src/api/rules";
import { dashboardHeader, socketProtocols, storeSecret } from "../../src/api/secret";
import { fieldSelectorText, matches, selectorText } from "../../src/api/selector";

test("parseQuantity reads every suffix", () => {
  const cases = {
    "250m": 0.25,
    "2": 2,
    ".5": 0.5,
    "1.5Gi": 1.5 * 2 ** 30,
    "1Ki": 1024,
    "1k": 1000,
    "1e3": 1000,
    "1E": 1e18,
    "300n": 3e-7,
    "-1M": -1e6,
    "": 0,
    "1K": 0,
    "1 Gi": 0,
    Gi: 0,
  };
  for (const [text, value] of Object.entries(cases)) expect(parseQuantity(text), text).toBe(value);
});

test("a label selector has the same meaning as its text", () => {
  const expression = (key: string, operator: string, values?: string[]) => ({
    matchExpressions: [{ key, operator, values }],
  });
  const cases: [LabelSelector | undefined, string, boolean][] = [
    [undefined, "", false],
    [{}, "", true],
    [{ matchLabels: { app: "web" } }, "app=web", true],
    [{ matchLabels: { app: "web", tier: "" } }, "app=web,tier=", false],
    [expression("app", "In", ["db", "web"]), "app in (db,web)", true],
    [expression("app", "NotIn", ["web"]), "app notin (web)", false],
    [expression("tier", "NotIn", ["web"]), "tier notin (web)", true],
    [expression("constructor", "Exists"), "constructor", false],
    [expression("tier", "DoesNotExist"), "!tier", true],
  ];
  for (const [selector, text, isMatch] of cases) {
    expect([selectorText(selector), matches(selector, { app: "web" })]).toEqual([text, isMatch]);
  }
});

test("a name cannot add a field selector or leave its path", () => {
  expect(fieldSelectorText({ "metadata.name": "a,b=c\\" })).toBe("metadata.name=a\\,b\\=c\\\\");
  expect(apiPath(PODS, { namespace: "a", name: "../b?c" })).toBe("/api/v1/namespaces/a/pods/..%2Fb%3Fc");
  expect(apiPath(NODES, { namespace: "a" })).toBe("/api/v1/nodes");
  expect(() => apiPath(PODS, { namespace: "a", name: ".." })).toThrow();
});

test("RBAC rules cover verbs, groups, subresources and names", () => {
  const resourceRules = [
    { verbs: ["get", "list"], apiGroups: [""], resources: ["pods", "pods/log"] },
    { verbs: ["*"], apiGroups: ["*"], resources: ["*/scale"] },
    { verbs: ["get", "list"], apiGroups: [""], resources: ["secrets"], resourceNames: ["own"] },
  ];
  const cases = [
    ["list", PODS, {}, true],
    ["delete", PODS, {}, false],
    ["list", { group: "metrics.k8s.io", plural: "pods" }, {}, false],
    ["get", PODS, { subresource: "log" }, true],
    ["get", PODS, { subresource: "exec" }, false],
    ["patch", DEPLOYMENTS, { subresource: "scale" }, true],
    ["patch", DEPLOYMENTS, {}, false],
    ["get", SECRETS, { name: "own" }, true],
    ["get", SECRETS, { name: "other" }, false],
    ["list", SECRETS, {}, false],
  ] as const;
  for (const [verb, resource, target, isAllowed] of cases) {
    expect(allows({ resourceRules }, verb, resource, target), JSON.stringify([verb, resource.plural, target])).toBe(
      isAllowed,
    );
  }
});

test("discovery yields each resource once, and finds every served version", () => {
  const entry = (resource: string, kind: string) => ({
    resource,
    responseKind: { kind },
    scope: "Namespaced",
    shortNames: [resource.slice(0, 2)],
  });
  const versions = [
    { version: "v2", resources: [entry("widgets", "Widget"), entry("parents", "")] },
    { version: "v1", resources: [entry("widgets", "Widget"), entry("pods", "OtherPod")] },
  ];
  const resources = parseDiscovery([
    { items: [{ versions: [{ version: "v1", resources: [entry("pods", "Pod")] }] }] },
    { items: [{ metadata: { name: "example.com" }, versions }] },
  ]);
  expect(resources.map(({ kind, version }) => `${kind} ${version}`)).toEqual(["Pod v1", "Widget v2", "OtherPod v1"]);
  expect(findResource(resources, "example.com/v1", "Widget")).toMatchObject({ plural: "widgets", version: "v1" });
  expect(findResource(resources, "example.com/v3", "Widget")).toBeUndefined();
  const names = { pods: "Pod", "pods.example.com": "OtherPod", wi: "Widget", Widget: "Widget", gadgets: undefined };
  for (const [name, kind] of Object.entries(names)) expect(resourceNamed(resources, name)?.kind, name).toBe(kind);
  expect(["v1", "apps/v1"].map(groupOf)).toEqual(["", "apps"]);
});

test("requests present the page secret once a log-in has issued one", () => {
  storeSecret(new Headers());
  expect(dashboardHeader()).toEqual({ "X-Shoal-Dashboard": "1" });
  expect(socketProtocols()).toEqual([]);
  storeSecret(new Headers({ "X-Shoal-Dashboard": "abc" }));
  expect(dashboardHeader()).toEqual({ "X-Shoal-Dashboard": "abc" });
  expect(socketProtocols("v4.channel.k8s.io")).toEqual(["v4.channel.k8s.io", "shoal-secret.abc"]);
});
