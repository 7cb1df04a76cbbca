// The editor's pure parts: YAML, JSON, the three-way merge, hidden values, diffs and the cursor's path.
import { expect, test } from "@playwright/test";
import { hasSameEffect } from "../../src/editor/changes";
import { cursorAt } from "../../src/editor/cursor";
import { type Json, type JsonObject, parseJson, stringifyJson } from "../../src/editor/json";
import { diffRows } from "../../src/editor/lines";
import { objectText, readEdit, readManifests } from "../../src/editor/manifests";
import { merge } from "../../src/editor/merge";
import { KindSchema } from "../../src/editor/schema";
import { hideValues } from "../../src/editor/secrets";
import { appendDocument, TEMPLATES } from "../../src/editor/templates";
import { parseValues, parseYaml, toYaml } from "../../src/editor/yaml";

const object = (text: string): JsonObject => parseValues(text)[0] as JsonObject;

test("YAML scalars resolve as in kubectl", () => {
  const cases: [string, Json][] = [
    ["yes", true],
    ["n", false],
    ["Off", false],
    ["oN", "oN"],
    ["'yes'", "yes"],
    ["~", null],
    ["", null],
    ["0644", 420],
    ["0o644", 420],
    ["089", 89],
    ["0x1F", 31],
    ["0b11", 3],
    ["1_000", 1000],
    ["-0", 0],
    ["1e3", 1000],
    ["1.10", 1.1],
    [".5", 0.5],
    ["._5", "._5"],
    ["1234e567", "1234e567"],
    ["1.2.3", "1.2.3"],
    ["12:30", "12:30"],
    ["2026-01-02", "2026-01-02"],
    ["2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z"],
    ["9007199254740993", 9007199254740993n],
    ["-9223372036854775808", -9223372036854775808n],
    ["!!str 12", "12"],
    ['!!int "12"', 12],
    ["!!binary aGk=", "hi"],
    ["|\n  true\n", "true\n"],
    ["{on: 1, 0x10: 2}", { true: 1, 16: 2 }],
    [
      "[&a {x: 1, z: 1}, {x: 2, <<: *a, z: 3}]",
      [
        { x: 1, z: 1 },
        { x: 1, z: 3 },
      ],
    ],
  ];
  for (const [text, value] of cases) expect(object(`key: ${text}`).key, text).toEqual(value);
});

test("invalid YAML is reported with its line", () => {
  const bomb = Array.from({ length: 30 }, (_, level) => `k${level + 1}: &a${level + 1} [*a${level}, *a${level}]`);
  const cases: [string, RegExp][] = [
    ["a: 1\na: 2", /^Line 2: .*twice/],
    ["a: 1\n---\nb: [", /^Line 3/],
    ["a: .inf", /infinity/],
    ["a: {{ .Values.x }}", /templates/],
    ["a: *missing", /not defined/],
    ["a: &a [*a]", /too deep/],
    [["k0: &a0 x", ...bomb].join("\n"), /too large/],
  ];
  for (const [text, message] of cases) expect(() => parseValues(text), text).toThrow(message);
});

test("strings survive a round trip through YAML", () => {
  const parts = [
    "",
    " ",
    "\n",
    "\t",
    "\r",
    "a",
    "y",
    "0",
    "8",
    "x1",
    "e3",
    "_",
    ".",
    "-",
    "#",
    ": ",
    '"',
    "<<",
    "---",
    "\u0085",
  ];
  const texts = parts.flatMap((a) => parts.flatMap((b) => parts.map((c) => a + b + c)));
  const value = Object.fromEntries([...texts, "__proto__", "a\n \n", "a\n\n b \n\n"].map((text) => [text, text]));
  expect(new Map(Object.entries(object(toYaml(value))))).toEqual(new Map(Object.entries(value)));
});

test("JSON keeps 64-bit integers", () => {
  const text = String.raw`{"a":[9223372036854775807,-9007199254740993,1.5],"b":"\\","c":"\" 9007199254740993"}`;
  expect(stringifyJson(parseJson(text))).toBe(text);
  expect(stringifyJson(object(toYaml(parseJson(text))))).toBe(text);
});

test("merge keeps the changes of both sides", () => {
  const list = (...names: string[]): string => `l: [${names.map((name) => `{name: ${name}}`).join()}]`;
  const cases: [base: string, mine: string, theirs: string, merged: string, conflicts: string[]][] = [
    ["{a: 1, b: 1}", "{a: 2, b: 1}", "{a: 1, b: 2, c: 1}", "{a: 2, b: 2, c: 1}", []],
    ["{a: 1, b: 1}", "{b: 1}", "{a: 1}", "{}", []],
    ["{a: 1}", "{a: 2}", "{a: 2}", "{a: 2}", []],
    ["{a: 1}", "{a: 2}", "{a: 3}", "{a: 2}", ["a"]],
    ["{m: {a: 1}}", "{}", "{m: {a: 1, b: 1}}", "{}", ["m"]],
    ["{m: {a: 1}}", "{m: {a: 2}}", "{}", "{m: {a: 2}}", ["m"]],
    ["{}", "{m: {a: 1}}", "{m: {constructor: 1}}", "{m: {a: 1, constructor: 1}}", []],
    ["l: [1]", "l: [1, 2]", "l: [1, 3]", "l: [1, 2]", ["l"]],
    [list("a", "b"), list("m", "a"), list("a", "b", "t"), list("m", "a", "t"), []],
    [list("a", "b"), list("b", "a"), list("a", "b", "t"), list("b", "t", "a"), []],
    [list("a", "b", "c"), list("b", "a", "c"), list("a", "c", "b"), list("b", "a", "c"), ["l"]],
    [list("a"), list("a, x: 1"), list("t", "a, z: 1"), list("t", "a, x: 1, z: 1"), []],
    [list("a"), list("a, x: 1"), list(), list("a, x: 1"), ["l[a]"]],
  ];
  for (const [base, mine, theirs, merged, conflicts] of cases) {
    const result = merge(object(base), object(mine), object(theirs));
    expect(stringifyJson(object(toYaml(result.value))), mine).toBe(stringifyJson(object(toYaml(object(merged)))));
    expect(result.conflicts, mine).toEqual(conflicts);
  }
});

test("a review expires only if the write would overwrite something else", () => {
  const effect = (before: string, after: string) => ({
    before: object(before),
    after: object(after),
    conflicts: [],
    takeovers: [],
  });
  const reviewed = effect("{a: 1, b: 1}", "{a: 2, b: 1}");
  expect(hasSameEffect(reviewed, effect("{a: 1, b: 5}", "{a: 2, b: 5}"))).toBe(true);
  expect(hasSameEffect(reviewed, effect("{a: 7, b: 1}", "{a: 2, b: 1}"))).toBe(false);
  expect(hasSameEffect(reviewed, effect("{a: 1, b: 1, c: 1}", "{a: 2, b: 1}"))).toBe(false);
  expect(hasSameEffect({ ...reviewed, before: undefined }, reviewed)).toBe(false);
});

const SECRET = object(`
apiVersion: v1
kind: Secret
metadata:
  name: login
  annotations:
    note: public
    kapp.k14s.io/original: '{"data":{"user":"c2VjcmV0"}}'
    kubectl.kubernetes.io/last-applied-configuration: c2VjcmV0
data: {user: c2VjcmV0, password: c2VjcmV0Mg==}
`);

test("a hidden Secret shows no value, but shows which value changes", () => {
  expect(objectText(SECRET, false)).not.toContain("c2Vj");
  expect(objectText(SECRET, false)).toContain("note: public");
  const changed = { ...SECRET, data: { user: "c2VjcmV0", password: "bmV3" } };
  expect(hideValues(changed, SECRET)).toMatchObject({ data: { user: "(hidden)", password: "(hidden, changed)" } });
});

test("an edit keeps the hidden values that it does not replace", () => {
  const text = objectText(SECRET, false);
  const edit = (from: string, to: string): JsonObject => readEdit(SECRET, text, text.replace(from, to));
  expect(edit("user: (hidden)", "user: bmV3")).toEqual({ ...SECRET, data: { user: "bmV3", password: "c2VjcmV0Mg==" } });
  expect(edit("  user: (hidden)\n", "").data).toEqual({ password: "c2VjcmV0Mg==" });
  expect(() => edit("user:", "renamed:")).toThrow("data.renamed contains the placeholder");
  expect(() => edit("data:", "stringData:")).toThrow("placeholder");
  expect(() => edit("name: login", "name: other")).toThrow("metadata.name cannot be changed");
  expect(() => readManifests(text)).toThrow("placeholder");
});

test("manifests are expanded, ordered and validated", () => {
  const examples = Object.values(TEMPLATES).reduce(appendDocument, "");
  expect(
    readManifests(examples)
      .map(({ kind }) => kind)
      .slice(0, 2),
  ).toEqual(["Namespace", "Deployment"]);
  const exported = "{apiVersion: v1, kind: PodList, items: [{metadata: {name: a, uid: u, resourceVersion: '1'}}]}";
  expect(readManifests(exported)).toEqual([{ apiVersion: "v1", kind: "Pod", metadata: { name: "a" } }]);
  const cases: [string, string][] = [
    ["# comment\n---\n", "no object"],
    ["[1]", "must be a mapping"],
    ["{apiVersion: ../v1, kind: Pod}", "apiVersion"],
    ["{apiVersion: v1, kind: Pod, metadata: {name: 1}}", "metadata.name"],
    ["{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: no}}", "metadata.namespace"],
    ["services: {web: {image: a}}", "shoal compose up"],
  ];
  for (const [text, message] of cases) expect(() => readManifests(text), text).toThrow(message);
});

test("a diff folds unchanged lines", () => {
  const before = "1\n2\n3\n4\n5\n6\n7\n";
  const rows = diffRows(before, before.replace("6", "x"));
  const summary = rows.map((row) => ("lines" in row ? row.lines.length : `${row.change} ${row.text}`));
  expect(summary).toEqual([2, "none 3", "none 4", "none 5", "removed 6", "added x", "none 7"]);
});

test("the cursor's path follows the indentation", () => {
  const cases: [string, object | undefined][] = [
    ["kind: A\n---\nspec:\n  rep§\n  x: 1\nkind: B", { path: ["spec"], prefix: "rep", siblings: ["x"], kind: "B" }],
    ["l:\n- name: a\n  im§\n- port: 1", { path: ["l", "[]"], siblings: ["name"] }],
    ["l:\n  - name: a\n  - §", { path: ["l", "[]"], siblings: [], column: 4 }],
    ["l:\n- a: 1\nke§", { path: [], siblings: ["l"] }],
    ["a:\n  image: x:1§", { path: ["a"], key: "image", prefix: "x:1" }],
    ["a: |\n  text§", undefined],
    ["a: 1 # no§", undefined],
  ];
  for (const [text, expected] of cases) {
    const cursor = cursorAt(text.replace("§", ""), text.indexOf("§"));
    expect(cursor, text).toEqual(expected && expect.objectContaining({ ...expected }));
  }
});

test("the schema reports unknown fields, except in open objects", () => {
  const open = { properties: {}, "x-kubernetes-preserve-unknown-fields": true };
  const root = { properties: { list: { items: { allOf: [{ $ref: "#/components/schemas/Item" }] } }, open } };
  const schema = new KindSchema(root, { Item: { properties: { name: {} } } });
  const [document] = parseYaml("{list: [{name: a, nmae: b}], open: {any: 1}}").documents;
  expect(schema.unknownFields(document?.node).map(({ message }) => message)).toEqual(['Unknown field "nmae".']);
});
