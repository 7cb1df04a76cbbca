// Reads and writes YAML so that the editor, kubectl and the API server agree on every value.
import {
  type Alias,
  Document,
  isAlias,
  isMap,
  isNode,
  isScalar,
  isSeq,
  type Node,
  parseAllDocuments,
  type Scalar,
  visit,
  type YAMLMap,
} from "yaml";
import { isObject, type Json, type JsonObject } from "./json";
import { resolvePlain, type ScalarValue } from "./scalar";

/** The API server's limit for one request. */
export const MAX_TEXT_LENGTH = 3 << 20;
/** The API server's limit for one YAML body. Values count after aliases are expanded. */
const MAX_VALUES = 500_000;
const MAX_DEPTH = 200;
/** kubectl rejects these characters or reads them as line breaks, and JSON does not escape them. */
const UNPRINTABLE = /[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]/g;
const CORE_TAG = "tag:yaml.org,2002:";

export interface Problem {
  /** Offsets in the text. */
  from: number;
  to: number;
  message: string;
}

export interface ParsedDocument {
  value: Json;
  node: Node;
}

export interface ParsedText {
  /** The documents that are valid and not empty. */
  documents: ParsedDocument[];
  problems: Problem[];
}

export function parseYaml(text: string): ParsedText {
  const parsed: ParsedText = { documents: [], problems: [] };
  if (text.length > MAX_TEXT_LENGTH) {
    return { ...parsed, problems: [{ from: 0, to: 0, message: "The text is larger than 3 MiB." }] };
  }
  const converter = new Converter();
  // The failsafe schema leaves every scalar a string, so that `resolvePlain` alone decides its type.
  const options = { schema: "failsafe", resolveKnownTags: false, uniqueKeys: false, prettyErrors: false };
  for (const document of parseAllDocuments(text, options)) {
    parsed.problems.push(...document.errors.map(({ pos: [from, to], message }) => ({ from, to, message })));
    if (document.errors.length > 0 || !document.contents) continue;
    try {
      const value = converter.convertDocument(document.contents);
      if (value !== null) parsed.documents.push({ value, node: document.contents });
    } catch (thrown) {
      if (!(thrown instanceof ConversionError)) throw thrown;
      parsed.problems.push(problemAt(thrown.node, thrown.message));
    }
  }
  return parsed;
}

/** Like `parseYaml`, but throws an error that names the line of the first problem. */
export function parseValues(text: string): Json[] {
  const { documents, problems } = parseYaml(text);
  const [problem] = problems;
  if (problem) throw new Error(`Line ${text.slice(0, problem.from).split("\n").length}: ${problem.message}`);
  return documents.map(({ value }) => value);
}

/** Writes a value in kubectl's layout: sorted keys, lists without indentation, and no line folding. */
export function toYaml(value: unknown): string {
  const options = { aliasDuplicateObjects: false, sortMapEntries: true, compat: "yaml-1.1" };
  const document = new Document(value, options);
  visit(document, {
    Scalar: (_, node) => {
      if (typeof node.value === "string" && needsQuotes(node.value)) node.type = "QUOTE_DOUBLE";
    },
  });
  return document
    .toString({ indentSeq: false, lineWidth: 0, blockQuote: "literal", doubleQuotedAsJSON: true })
    .replace(UNPRINTABLE, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

export function problemAt(node: unknown, message: string): Problem {
  const [from = 0, to = 0] = (isNode(node) && node.range) || [];
  return { from, to, message };
}

function needsQuotes(text: string): boolean {
  if (text.search(UNPRINTABLE) >= 0) return true;
  // The indentation of a block scalar is ambiguous if its text starts with white space or ends with a blank line.
  return resolvePlain(text) !== text || text === "<<" || /^\s|\n[ \t]+\n*$/.test(text);
}

class ConversionError extends Error {
  constructor(
    readonly node: unknown,
    message: string,
  ) {
    super(message);
  }
}

/** Converts YAML nodes to JSON. Its limits cover all documents of a text. */
class Converter {
  private values = 0;
  private characters = 0;
  private readonly targets = new Map<Alias, Node | undefined>();

  convertDocument(root: Node): Json {
    // `Alias.resolve` would walk the document once per alias.
    const anchors = new Map<string, Node>();
    visit(root, {
      Node: (_, node) => {
        if (isAlias(node)) this.targets.set(node, anchors.get(node.source));
        else if (node.anchor) anchors.set(node.anchor, node);
      },
    });
    return this.convert(root, 0);
  }

  private convert(node: unknown, depth: number): Json {
    this.values += 1;
    this.characters += isScalar(node) ? String(node.value).length : 0;
    if (this.values > MAX_VALUES || this.characters > MAX_TEXT_LENGTH || depth > MAX_DEPTH) {
      throw new ConversionError(node, "The document is too large or too deep after its aliases are expanded.");
    }
    if (isAlias(node)) {
      const target = this.targets.get(node);
      if (!target) throw new ConversionError(node, `The anchor &${node.source} is not defined.`);
      return this.convert(target, depth + 1);
    }
    if (isSeq(node)) return node.items.map((item) => this.convert(item, depth + 1));
    if (isMap(node)) return this.convertMap(node, depth + 1);
    return isScalar(node) ? resolveScalar(node) : null;
  }

  private convertMap(node: YAMLMap, depth: number): JsonObject {
    const entries: [string, Json][] = [];
    const ownKeys = new Set<string>();
    for (const pair of node.items) {
      const key = this.convert(pair.key, depth);
      const value = this.convert(pair.value, depth);
      if (key === "<<" && isScalar(pair.key) && pair.key.type === "PLAIN") {
        // As in kubectl, a merge overrides the keys above it, and the first mapping of a list has precedence.
        const sources = (Array.isArray(value) ? value.toReversed() : [value]).filter((source) => source !== null);
        if (!sources.every(isObject)) throw new ConversionError(pair.key, "The value of << must be a mapping.");
        for (const entry of sources.flatMap((source) => Object.entries(source))) entries.push(entry);
        continue;
      }
      if (typeof key === "object") {
        throw new ConversionError(pair.key, "A key must be text. Render {{ }} templates first, or quote them.");
      }
      const name = String(key);
      if (ownKeys.has(name)) throw new ConversionError(pair.key, `The key "${name}" occurs twice.`);
      ownKeys.add(name);
      entries.push([name, value]);
    }
    return Object.fromEntries(entries);
  }
}

function resolveScalar(node: Scalar): ScalarValue {
  const text = String(node.value ?? "");
  const tag = node.tag?.replace(CORE_TAG, "!!");
  if (tag === "!!binary") return decodeBinary(node, text);
  const isTyped = tag ? /^!!(null|bool|int|float)$/.test(tag) : node.type === "PLAIN";
  const value = isTyped ? resolvePlain(text) : text;
  if (Number.isNaN(value)) throw new ConversionError(node, "JSON has no infinity or NaN. Quote the value.");
  if (tag && isTyped && !matchesTag(value, tag)) throw new ConversionError(node, `The value is not a valid ${tag}.`);
  return value;
}

function matchesTag(value: ScalarValue, tag: string): boolean {
  if (tag === "!!null") return value === null;
  if (tag === "!!bool") return typeof value === "boolean";
  return typeof value === "bigint" || (tag === "!!int" ? Number.isInteger(value) : typeof value === "number");
}

function decodeBinary(node: Scalar, base64: string): string {
  try {
    return new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));
  } catch {
    throw new ConversionError(node, "The !!binary value is not valid base64.");
  }
}
