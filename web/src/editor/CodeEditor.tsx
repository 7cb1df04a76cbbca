// CodeMirror as a controlled component.
import { history, historyKeymap, indentWithTab, standardKeymap, toggleLineComment } from "@codemirror/commands";
import { foldGutter, foldKeymap } from "@codemirror/language";
import { search, searchKeymap } from "@codemirror/search";
import { Compartment, EditorState, type Extension } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers, placeholder } from "@codemirror/view";
import type { VNode } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { useResources } from "../api/discovery";
import { editingHelp, fieldDescriptions } from "./assistance";
import { yamlLanguage } from "./language";

const MODE = new Compartment();
const LOCK = new Compartment();
const BASICS: Extension = [
  lineNumbers(),
  foldGutter({ openText: "▾", closedText: "▸" }),
  highlightSpecialChars(),
  yamlLanguage,
  search({ top: true }),
  fieldDescriptions(),
  keymap.of([...standardKeymap, { key: "Mod-/", run: toggleLineComment }, ...searchKeymap, ...foldKeymap]),
];

export interface CodeEditorProps {
  value: string;
  /** Without it, the text is read-only. */
  onChange?: (text: string) => void;
  /** Runs on Ctrl+S and Ctrl+Enter. */
  onSubmit: () => void;
  /** Blocks input, but keeps the undo history. */
  isLocked: boolean;
}

export function CodeEditor(props: CodeEditorProps): VNode {
  const { value, onChange, isLocked } = props;
  const isEditable = onChange !== undefined;
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView | null>(null);
  const resources = useResources().data;
  const latest = useRef({ ...props, resources });
  latest.current = { ...props, resources };

  useLayoutEffect(() => {
    const onUpdate = EditorView.updateListener.of(({ docChanged, state }) => {
      const text = docChanged ? state.doc.toString() : latest.current.value;
      if (text !== latest.current.value) latest.current.onChange?.(text);
    });
    const attributes = EditorView.contentAttributes.of({ "aria-label": "YAML", tabindex: "0" });
    const extensions = [MODE.of([]), LOCK.of([]), BASICS, onUpdate, attributes];
    const created = new EditorView({ parent: parent.current ?? undefined, doc: latest.current.value, extensions });
    view.current = created;
    return () => created.destroy();
  }, []);

  useLayoutEffect(() => {
    if (view.current) replaceText(view.current, value);
  }, [value]);

  useLayoutEffect(() => {
    const run = (): boolean => {
      latest.current.onSubmit();
      return true;
    };
    const editing = [
      history(),
      placeholder("Paste YAML or JSON, or drop a file. Separate objects with ---"),
      editingHelp(() => latest.current.resources ?? []),
      keymap.of([{ key: "Mod-s", run }, { key: "Mod-Enter", run }, indentWithTab, ...historyKeymap]),
    ];
    view.current?.dispatch({ effects: MODE.reconfigure(isEditable ? editing : []) });
    if (isEditable) view.current?.focus();
  }, [isEditable]);

  const isReadOnly = isLocked || !isEditable;
  useLayoutEffect(() => {
    view.current?.dispatch({ effects: LOCK.reconfigure(EditorState.readOnly.of(isReadOnly)) });
  }, [isReadOnly]);

  return (
    <>
      <div ref={parent} class="editor" />
      {isEditable && (
        <div class="editor-keys row small muted wide-only">
          <span>
            <kbd>Ctrl+Space</kbd> Complete
          </span>
          <span>
            <kbd>Ctrl+F</kbd> Find
          </span>
          <span>
            <kbd>Ctrl+S</kbd> Review
          </span>
          <span>
            <kbd>Esc</kbd> <kbd>Tab</kbd> Leave the editor
          </span>
        </div>
      )}
    </>
  );
}

/** Replaces only the part that differs, so that the selection and the scroll position survive a live update. */
function replaceText(view: EditorView, text: string): void {
  const old = view.state.doc.toString();
  if (old === text) return;
  const limit = Math.min(old.length, text.length);
  let start = 0;
  while (start < limit && old[start] === text[start]) start += 1;
  let end = 0;
  while (end < limit - start && old.at(-1 - end) === text.at(-1 - end)) end += 1;
  view.dispatch({ changes: { from: start, to: old.length - end, insert: text.slice(start, text.length - end) } });
}
