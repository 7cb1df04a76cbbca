// Selects the namespace, also for a user who may not list namespaces.
import { ArrowRight, Check, ChevronsUpDown, Folder, Folders } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useLayoutEffect, useState } from "preact/hooks";
import { useCan, usePermission } from "../api/access";
import { NAMESPACES, PODS } from "../api/builtin";
import { useTable } from "../api/hooks";
import { readPreference, writePreference } from "../ui/preferences";
import { addressInNamespace, isNamespaceName, namespaceOfPage } from "./destinations";
import { useNamespace } from "./namespace";
import { type Choice, Picker } from "./Picker";
import { search } from "./search";
import type { Session } from "./session";

const MAX_RECENT = 8;

function recentNamespaces({ user }: Session): string[] {
  return (readPreference(`namespaces.${user.username}`) ?? "").split(",").filter(isNamespaceName);
}

/** Selects a namespace if the user may not read all namespaces. Returns false until that is settled. */
export function useInitialNamespace(session: Session): boolean {
  const { path, query, route } = useLocation();
  const namespace = useNamespace();
  const canReadAll = usePermission("list", PODS);
  const canReadSelected = useCan("list", PODS, { namespace });
  useLayoutEffect(() => {
    if (namespace || canReadAll !== false) return;
    const initial = namespaceOfPage(path) ?? recentNamespaces(session)[0] ?? (session.namespace || "default");
    route(addressInNamespace(path, query, initial), true);
  }, [namespace, canReadAll, path, query, route, session]);
  useLayoutEffect(() => {
    if (!namespace || !canReadSelected) return;
    const recent = [...new Set([namespace, ...recentNamespaces(session)])].slice(0, MAX_RECENT);
    writePreference(`namespaces.${session.user.username}`, recent.join(","));
  }, [namespace, canReadSelected, session]);
  return namespace !== "" || canReadAll === true;
}

/** The names of all namespaces. `undefined` while they load, and if the user may not list them. */
export function useNamespaceNames(): string[] | undefined {
  const rows = useTable(useCan("list", NAMESPACES) ? NAMESPACES : null).data;
  return rows?.map(({ metadata }) => metadata?.name ?? "").sort();
}

export function useSelectNamespace(): (namespace: string) => void {
  const { path, query, route } = useLocation();
  return (namespace) => route(addressInNamespace(path, query, namespace));
}

export function NamespacePicker({ session }: { session: Session }): VNode {
  const namespace = useNamespace();
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button class="button namespace-button" aria-haspopup="dialog" onClick={() => setOpen(true)}>
        {namespace ? <Folder size={15} /> : <Folders size={15} />}
        <span class="sr-only">Namespace: </span>
        <span class="truncate grow">{namespace || "All namespaces"}</span>
        <ChevronsUpDown size={13} />
      </button>
      {isOpen && <NamespaceDialog session={session} onClose={() => setOpen(false)} />}
    </>
  );
}

function NamespaceDialog({ session, onClose }: { session: Session; onClose: () => void }): VNode {
  const [query, setQuery] = useState("");
  const selected = useNamespace();
  const select = useSelectNamespace();
  const listed = useNamespaceNames();
  const canReadAll = useCan("list", PODS);
  const names =
    listed ?? [...new Set([selected, ...recentNamespaces(session), session.namespace ?? ""])].filter(Boolean);
  const known = [...(canReadAll ? [""] : []), ...names].map((name): Choice => ({
    label: name || "All namespaces",
    icon: name === selected ? Check : name ? Folder : Folders,
    detail: name === selected ? "Selected" : undefined,
    choose: () => select(name),
  }));
  const typed = query.trim();
  const isNew = !listed && isNamespaceName(typed) && !names.includes(typed);
  const other = isNew
    ? [{ label: typed, icon: ArrowRight, detail: "Use this namespace", choose: () => select(typed) }]
    : [];
  return (
    <Picker
      label="Select a namespace"
      placeholder={listed ? "Search namespaces" : "Type the name of a namespace"}
      query={query}
      onQuery={setQuery}
      choices={[...search(known, query), ...other]}
      emptyText="No namespace matches."
      onClose={onClose}
    />
  );
}
