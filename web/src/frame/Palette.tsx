// The command palette: finds pages, kinds, namespaces and objects by name.
import { Folder, List, Plus, Shapes, SunMoon } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useState } from "preact/hooks";
import { useCan } from "../api/access";
import {
  CONFIG_MAPS,
  CRON_JOBS,
  DAEMON_SETS,
  DEPLOYMENTS,
  INGRESSES,
  NODES,
  PODS,
  SERVICES,
  STATEFUL_SETS,
} from "../api/builtin";
import { type DiscoveredResource, resourceNamed, useResources } from "../api/discovery";
import { useTable } from "../api/hooks";
import { qualifiedName, type Resource } from "../api/objects";
import { links } from "../links";
import { pluralTitle } from "../resources/groups";
import { kindIcon } from "../ui";
import { chooseTheme } from "../ui/theme";
import { useNamespace } from "./namespace";
import { useNamespaceNames, useSelectNamespace } from "./NamespacePicker";
import { useMainPages } from "./Navigation";
import { type Choice, Picker } from "./Picker";
import { search } from "./search";

export function Palette({ onClose }: { onClose: () => void }): VNode {
  const [query, setQuery] = useState("");
  const resources = useResources().data;
  const commands = useCommands();
  const kinds = useKinds(resources);
  // As in kubectl, "KIND NAME" and "KIND/NAME" search one kind.
  const [, firstWord = "", rest = ""] = /^\s*([^\s/]+)[\s/](.*)$/.exec(query) ?? [];
  const named = resourceNamed(resources, firstWord);
  const ofNamedKind = useObjects(named?.verbs.includes("list") ? named : null);
  const common = useCommonObjects();
  const matches = search([...commands, ...kinds, ...common.choices], query);
  const ofKind = search(ofNamedKind.choices, rest);
  const choices = query.trim() === "" ? commands : ofKind.length > 0 ? ofKind : matches;
  return (
    <Picker
      label="Command palette"
      placeholder="Search pages, kinds and objects, or type KIND NAME"
      query={query}
      onQuery={setQuery}
      choices={choices}
      emptyText={
        common.loading || ofNamedKind.loading
          ? "Searching…"
          : "Nothing matches. To search another kind, type it first, as in “job backup”."
      }
      onClose={onClose}
    />
  );
}

function useCommands(): Choice[] {
  const { route } = useLocation();
  const selectNamespace = useSelectNamespace();
  const pages = [
    ...useMainPages(),
    { label: "All kinds", icon: Shapes, href: links.kinds() },
    { label: "Create from YAML", icon: Plus, href: links.create() },
  ];
  const namespaces = useNamespaceNames() ?? [];
  return [
    ...pages.map(({ label, icon, href }) => ({ label, icon, detail: "Page", choose: () => route(href) })),
    ...(["light", "dark", "system"] as const).map((theme) => ({
      label: `Use the ${theme} theme`,
      icon: SunMoon,
      detail: "Command",
      choose: () => chooseTheme(theme),
    })),
    ...namespaces.map((name) => ({
      label: name,
      icon: Folder,
      detail: "Select namespace",
      choose: () => selectNamespace(name),
    })),
  ];
}

function useKinds(resources: readonly DiscoveredResource[] = []): Choice[] {
  const { route } = useLocation();
  return resources
    .filter(({ verbs }) => verbs.includes("list"))
    .map((resource) => ({
      label: pluralTitle(resource),
      keywords: [resource.kind.toLowerCase(), qualifiedName(resource), ...resource.shortNames],
      icon: List,
      detail: resource.group ? `Kind · ${resource.group}` : "Kind",
      choose: () => route(links.list(resource)),
    }));
}

interface Found {
  choices: Choice[];
  loading: boolean;
}

/** The objects of the selected namespace. They are watched only while the palette is open. */
function useObjects(resource: Resource | null): Found {
  const { route } = useLocation();
  const namespace = useNamespace();
  const { data = [], loading } = useTable(useCan("list", resource, { namespace }) ? resource : null, { namespace });
  if (!resource) return { choices: [], loading };
  const choices = data.map((row) => ({
    label: row.metadata?.name ?? "",
    keywords: [row.metadata?.namespace ?? ""],
    icon: kindIcon(resource.kind),
    detail: [resource.kind, row.metadata?.namespace].filter(Boolean).join(" · "),
    choose: () => route(links.of(resource, row)),
  }));
  return { choices, loading };
}

function useCommonObjects(): Found {
  const lists = [
    useObjects(DEPLOYMENTS),
    useObjects(STATEFUL_SETS),
    useObjects(DAEMON_SETS),
    useObjects(CRON_JOBS),
    useObjects(SERVICES),
    useObjects(INGRESSES),
    useObjects(NODES),
    useObjects(CONFIG_MAPS),
    useObjects(PODS),
  ];
  return { choices: lists.flatMap(({ choices }) => choices), loading: lists.some(({ loading }) => loading) };
}
