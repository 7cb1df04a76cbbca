// CodeMirror extensions that use the schema: completion, field descriptions and diagnostics.
import {
  autocompletion,
  type Completion,
  type CompletionContext,
  type CompletionResult,
} from "@codemirror/autocomplete";
import { type Diagnostic, linter } from "@codemirror/lint";
import type { Extension } from "@codemirror/state";
import { type EditorView, hoverTooltip, type Tooltip } from "@codemirror/view";
import { apiVersionOf, type Resource } from "../api/objects";
import { type Cursor, cursorAt, ITEM } from "./cursor";
import { textAt } from "./json";
import { type KindSchema, loadSchema, type Schema } from "./schema";
import { parseYaml, toYaml } from "./yaml";

const MAX_DIAGNOSTICS = 100;
/** Completion, descriptions and diagnostics read the whole text, so they stop at this length. */
const MAX_ASSISTED_LENGTH = 500_000;
const TYPE_KEYS = ["apiVersion", "kind"];

export function fieldDescriptions(): Extension {
  return hoverTooltip(describeField);
}

/** `resources` returns the kinds that the server has now. */
export function editingHelp(resources: () => readonly Resource[]): Extension {
  return [
    autocompletion({ override: [(context) => complete(context, resources())], icons: false }),
    linter(diagnose, { delay: 500 }),
  ];
}

async function complete(context: CompletionContext, resources: readonly Resource[]): Promise<CompletionResult | null> {
  const { state, pos, explicit } = context;
  const cursor = state.doc.length <= MAX_ASSISTED_LENGTH && cursorAt(state.doc.toString(), pos);
  // After a line break, the list would capture the next Enter.
  if (!cursor || (!explicit && cursor.prefix === "" && (cursor.key === undefined || !context.matchBefore(/ /))))
    return null;
  const isType = cursor.path.length === 0 && TYPE_KEYS.includes(cursor.key ?? "");
  const options = isType
    ? typeOptions(cursor, resources)
    : schemaOptions(cursor, await loadSchema(cursor.apiVersion, cursor.kind));
  return { from: pos - cursor.prefix.length, options, validFor: /^[\w./-]*$/ };
}

function typeOptions({ key, apiVersion, kind }: Cursor, resources: readonly Resource[]): Completion[] {
  const labels =
    key === "kind"
      ? resources.filter((resource) => !apiVersion || apiVersionOf(resource) === apiVersion).map(({ kind }) => kind)
      : resources.filter((resource) => !kind || resource.kind === kind).map(apiVersionOf);
  return [...new Set(labels)].map((label) => ({ label }));
}

function schemaOptions({ path, key, siblings, column }: Cursor, schema: KindSchema | undefined): Completion[] {
  if (key !== undefined) return valueOptions(schema?.at([...path, key]));
  const parent = schema?.at(path);
  const names = parent ? Object.keys(parent.properties ?? {}) : path.length === 0 ? TYPE_KEYS : [];
  const indent = " ".repeat(column);
  const fields = names
    .filter((name) => !siblings.includes(name))
    .map((name): Completion => {
      const field = schema?.at([...path, name]);
      const isRequired = parent?.required?.includes(name) ?? false;
      const suffix = field?.type === "array" ? `\n${indent}- ` : field?.type === "object" ? `\n${indent}  ` : " ";
      const detail = [schema && typeName(schema, [...path, name]), isRequired && "required"].filter(Boolean).join(", ");
      return { label: name, apply: `${name}:${suffix}`, detail, info: field?.description, boost: isRequired ? 1 : 0 };
    });
  return [...fields, ...valueOptions(parent)];
}

function valueOptions(schema: Schema | undefined): Completion[] {
  const values = schema?.enum ?? (schema?.type === "boolean" ? [true, false] : []);
  return values.map((value) => ({ label: String(value), apply: toYaml(value).trimEnd() }));
}

function typeName(schema: KindSchema, path: string[]): string {
  const type = schema.at(path)?.type ?? "";
  return type === "array" ? `list of ${schema.at([...path, ITEM])?.type ?? "value"}s` : type;
}

async function describeField(view: EditorView, position: number): Promise<Tooltip | null> {
  const { doc } = view.state;
  const line = doc.lineAt(position);
  const colon = line.from + line.text.search(/:( |$)/);
  const cursor = doc.length <= MAX_ASSISTED_LENGTH && position <= colon && cursorAt(doc.toString(), colon + 1);
  if (!cursor || cursor.key === undefined || position < line.from + cursor.column) return null;
  const path = [...cursor.path, cursor.key];
  const schema = await loadSchema(cursor.apiVersion, cursor.kind);
  const description = schema?.at(path)?.description;
  if (!schema || !description) return null;
  const dom = document.createElement("div");
  dom.className = "editor-help";
  dom.appendChild(document.createElement("strong")).textContent = `${cursor.key}: ${typeName(schema, path)}`;
  dom.append(description);
  return { pos: line.from + cursor.column, end: colon, create: () => ({ dom }) };
}

async function diagnose({ state }: EditorView): Promise<Diagnostic[]> {
  if (state.doc.length > MAX_ASSISTED_LENGTH) return [];
  const { documents, problems } = parseYaml(state.doc.toString());
  let diagnostics = problems.map((problem): Diagnostic => ({ ...problem, severity: "error" }));
  for (const { value, node } of documents) {
    const schema = await loadSchema(textAt(value, "apiVersion"), textAt(value, "kind"));
    const unknown = schema?.unknownFields(node) ?? [];
    diagnostics = diagnostics.concat(unknown.map((problem) => ({ ...problem, severity: "warning" })));
  }
  const clamp = (offset: number): number => Math.min(offset, state.doc.length);
  return diagnostics
    .slice(0, MAX_DIAGNOSTICS)
    .map((found) => ({ ...found, from: clamp(found.from), to: clamp(found.to) }));
}
