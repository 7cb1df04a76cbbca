// Highlighting, indentation and folding for YAML. They work line by line, because a full grammar would take the
// bundle over its size limit.
import { foldService, indentService } from "@codemirror/language";
import { EditorState, type Extension } from "@codemirror/state";
import { Decoration, MatchDecorator, ViewPlugin, type ViewUpdate } from "@codemirror/view";
import { parseLine } from "./cursor";
import { resolvePlain } from "./scalar";

const KEY = Decoration.mark({ class: "editor-key" });
const LITERAL = Decoration.mark({ class: "editor-literal" });
const COMMENT = Decoration.mark({ class: "editor-comment" });
/** Each visible line searches this far for the end of its block. */
const MAX_FOLD_LINES = 5000;
const MAX_HIGHLIGHTED_LENGTH = 2000;

const highlighter = new MatchDecorator({
  regexp: /^.+$/g,
  decorate: (add, from, to, [text]) => {
    const { column, key, value } = parseLine(text);
    const valueStart = to - value.length;
    if (key !== undefined) add(from + column, valueStart, KEY);
    const [, scalar = "", comment] =
      /^("(?:[^"\\]|\\.)*"|'[^']*'|.*?)\s*((?<!\S)#.*)?$/.exec(value.slice(0, MAX_HIGHLIGHTED_LENGTH)) ?? [];
    // The colour shows that `no` or `1.10` is not a string.
    if (scalar && resolvePlain(scalar) !== scalar) add(valueStart, valueStart + scalar.length, LITERAL);
    if (comment) add(valueStart + value.indexOf(comment, scalar.length), to, COMMENT);
  },
});

export const yamlLanguage: Extension = [
  ViewPlugin.define(
    (view) => ({
      marks: highlighter.createDeco(view),
      update(update: ViewUpdate) {
        this.marks = highlighter.updateDeco(update, this.marks);
      },
    }),
    { decorations: ({ marks }) => marks },
  ),
  indentService.of((context, position) => {
    const { dashes, column, key, value } = parseLine(context.lineAt(position, -1).text);
    if (key === undefined) return dashes.at(-1) ?? column;
    return /^([|>][-+\d]*)?$/.test(value) ? column + 2 : column;
  }),
  foldService.of(findBlock),
  EditorState.languageData.of(() => [{ commentTokens: { line: "#" } }]),
];

function findBlock({ doc }: EditorState, from: number, lineEnd: number): { from: number; to: number } | null {
  // A dash may have the column of the list's key, so it counts as half a column deeper.
  const depthOf = (text: string): number => text.search(/\S/) + (/^\s*-( |$)/.test(text) ? 0.5 : 0);
  const first = doc.lineAt(from);
  const depth = depthOf(first.text);
  if (depth < 0) return null;
  let to = lineEnd;
  for (let number = first.number + 1; number <= doc.lines; number += 1) {
    if (number - first.number > MAX_FOLD_LINES) return null;
    const line = doc.line(number);
    if (line.text.trim() === "") continue;
    if (depthOf(line.text) <= depth) break;
    to = line.to;
  }
  return to > lineEnd ? { from: lineEnd, to } : null;
}
