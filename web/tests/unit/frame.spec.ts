// The formatters and the frame's decisions.
import { expect, test } from "@playwright/test";
import { PODS } from "../../src/api/builtin";
import { addressInNamespace, canCreateObjects, currentEntry, isNamespaceName } from "../../src/frame/destinations";
import { describeLoginError } from "../../src/frame/loginErrors";
import { search } from "../../src/frame/search";
import { linkNamespace, links } from "../../src/links";
import { formatAge, formatBytes, formatCores, formatDuration, formatPercent, formatTime } from "../../src/ui/format";

const FORMATS: [(value: number | undefined) => string, Record<string, number>][] = [
  [
    formatBytes,
    { "0 B": 0, "1023 B": 1023, "1 KiB": 1024, "1.5 GiB": 1.5 * 2 ** 30, "-2 MiB": -(2 ** 21), "1024 PiB": 2 ** 60 },
  ],
  [formatCores, { "0": 0, "0.43m": 0.000431, "250m": 0.25, "1": 0.9999, "1.5": 1.5, "128": 128 }],
  [
    formatDuration,
    {
      "0ms": -5,
      "0.4ms": 0.42,
      "850ms": 850,
      "1s": 999.7,
      "4.2s": 4200,
      "1m": 59_800,
      "3m 20s": 200_000,
      "1h": 3_605_000,
      "1d 2h": 93_600_000,
    },
  ],
  [formatAge, { "0s": -1000, "59s": 59_999, "1m": 60_000, "3d": 300_000_000 }],
  [formatPercent, { "0%": 0, "<1%": 0.001, "42%": 0.42, "150%": 1.5 }],
];

for (const [format, cases] of FORMATS) {
  test(`${format.name} rounds to a readable unit`, () => {
    for (const [text, value] of Object.entries(cases)) expect(format(value)).toBe(text);
    expect([undefined, NaN, Infinity].map(format)).toEqual(["–", "–", "–"]);
  });
}

test("formatTime shows a dash for an invalid time", () => {
  expect(formatTime("yesterday")).toBe("–");
});

test("search ranks exact names, then short names, prefixes and substrings", () => {
  const entries = [
    { label: "report" },
    { label: "PodTemplates" },
    { label: "Pods", keywords: ["pod", "po"] },
    { label: "po", keywords: ["shop"] },
    { label: "web", keywords: ["shop"] },
  ];
  const cases = { PO: ["po", "Pods", "PodTemplates", "report"], "shop/we": ["web"], "web blog": [], "(": [] };
  for (const [query, expected] of Object.entries(cases)) {
    expect(
      search(entries, query).map(({ label }) => label),
      query,
    ).toEqual(expected);
  }
});

test("a change of namespace leaves only an object of another namespace", () => {
  const cases = [
    ["/ui/resources/pods", "blog", "/ui/resources/pods?tab=yaml&namespace=blog"],
    ["/ui/resources/pods/shop/web", "blog", "/ui/resources/pods?namespace=blog"],
    ["/ui/resources/pods/shop/web", "shop", "/ui/resources/pods/shop/web?tab=yaml&namespace=shop"],
    ["/ui/resources/pods/shop/web", "", "/ui/resources/pods/shop/web?tab=yaml"],
    ["/ui/resources/nodes/-/n1", "blog", "/ui/resources/nodes/-/n1?tab=yaml&namespace=blog"],
    ["/ui", "", "/ui/?tab=yaml"],
  ] as const;
  for (const [path, namespace, expected] of cases) {
    expect(addressInNamespace(path, { tab: "yaml", namespace: "old" }, namespace)).toBe(expected);
  }
});

test("links retain the selected namespace unless they name another", () => {
  linkNamespace.value = "shop";
  const addresses = [links.list(PODS), links.list(PODS, { namespace: "blog" }), links.list(PODS, { namespace: "" })];
  linkNamespace.value = "";
  expect(addresses).toEqual([
    "/ui/resources/pods?namespace=shop",
    "/ui/resources/pods?namespace=blog",
    "/ui/resources/pods",
  ]);
});

test("the navigation marks the most specific entry", () => {
  const entries = ["/ui/?namespace=a", "/ui/resources?namespace=a", "/ui/resources/pods?namespace=a"];
  const cases = { "/ui": 0, "/ui/resources/podtemplates": 1, "/ui/resources/pods/a/web": 2, "/ui/create": -1 };
  for (const [path, index] of Object.entries(cases)) expect(currentEntry(entries, path), path).toBe(entries[index]);
});

test("the permission to create reviews does not offer the editor", () => {
  const canCreate = (verb: string, group: string): boolean =>
    canCreateObjects({ resourceRules: [{ verbs: [verb], apiGroups: [group] }] });
  expect([canCreate("create", "authorization.k8s.io"), canCreate("list", "")]).toEqual([false, false]);
  expect([canCreate("create", ""), canCreate("*", "*")]).toEqual([true, true]);
});

test("a typed namespace must be a DNS label", () => {
  expect(["a", "kube-system", "", "-", "..", "A", "a/b", "a".repeat(64)].filter(isNamespaceName)).toEqual([
    "a",
    "kube-system",
  ]);
});

test("only the node's codes have a log-in error text", () => {
  for (const code of ["expired", "denied", "issuer", "unavailable"])
    expect(describeLoginError(code), code).toBeTruthy();
  for (const code of [null, "", "constructor", "Send your token"]) expect(describeLoginError(code)).toBeUndefined();
});
