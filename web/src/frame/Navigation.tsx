// The links to the main pages and to the most common kinds. It omits the pages that the user may not read.
import { ArchiveRestore, Boxes, LayoutDashboard, type LucideIcon, Route, Server, Shapes } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { usePermission, useRules } from "../api/access";
import { CLAIMS, CONFIG_MAPS, DEPLOYMENTS, EVENTS, INGRESSES, NODES, PODS, SECRETS, SERVICES } from "../api/builtin";
import type { Resource } from "../api/objects";
import { allows } from "../api/rules";
import { links } from "../links";
import { kindIcon } from "../ui";
import { currentEntry } from "./destinations";
import { Logo } from "./Logo";
import { useNamespace } from "./namespace";

export interface Destination {
  label: string;
  icon: LucideIcon;
  href: string;
}

const COMMON_KINDS: [label: string, resource: Resource][] = [
  ["Pods", PODS],
  ["Deployments", DEPLOYMENTS],
  ["Services", SERVICES],
  ["Ingresses", INGRESSES],
  ["ConfigMaps", CONFIG_MAPS],
  ["Secrets", SECRETS],
  ["Volume claims", CLAIMS],
  ["Events", EVENTS],
];

export function useMainPages(): Destination[] {
  const canListNodes = usePermission("list", NODES);
  return [
    { label: "Overview", icon: LayoutDashboard, href: links.overview() },
    { label: "Applications", icon: Boxes, href: links.applications() },
    // The trace is the only part of the cluster page that needs no access to nodes.
    canListNodes === false
      ? { label: "Network trace", icon: Route, href: links.cluster("trace") }
      : { label: "Cluster", icon: Server, href: links.cluster() },
    { label: "Recently deleted", icon: ArchiveRestore, href: links.deleted() },
  ];
}

export function Navigation(): VNode {
  const { path } = useLocation();
  const rules = useRules(useNamespace()).data;
  const pages = useMainPages();
  const readable = COMMON_KINDS.filter(([, resource]) => !rules || rules.incomplete || allows(rules, "list", resource));
  const kinds = [
    ...readable.map(([label, resource]) => ({ label, icon: kindIcon(resource.kind), href: links.list(resource) })),
    { label: "All kinds", icon: Shapes, href: links.kinds() },
  ];
  const isNodePage = path.startsWith("/ui/resources/nodes/");
  const current = isNodePage
    ? links.cluster()
    : currentEntry(
        [...pages, ...kinds].map(({ href }) => href),
        path,
      );
  const toLink = ({ label, icon: Icon, href }: Destination): VNode => (
    <a key={label} class="sidebar-item" href={href} aria-current={href === current ? "page" : undefined}>
      <Icon size={16} />
      {label}
    </a>
  );
  return (
    <nav class="sidebar-links" aria-label="Main">
      <a class="sidebar-logo" href={links.overview()}>
        <Logo />
      </a>
      {pages.map(toLink)}
      <div class="sidebar-heading">Resources</div>
      {kinds.map(toLink)}
    </nav>
  );
}
