// The index of all kinds that the cluster serves.
import { SearchX } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useRules } from "../api/access";
import { type DiscoveredResource, resourceNamed, useResources } from "../api/discovery";
import { qualifiedName } from "../api/objects";
import { allows } from "../api/rules";
import { useNamespace } from "../frame/namespace";
import { links } from "../links";
import { Async, Card, Checkbox, Empty, formatCount, Page, SearchField, useQueryParameter } from "../ui";
import { groupKinds, type KindGroup, pluralTitle } from "./groups";
import "./resources.css";

export function KindsPage(): VNode {
  const [search, setSearch] = useQueryParameter("filter");
  const [showAll, setShowAll] = useQueryParameter("all");
  const { route } = useLocation();
  const resources = useResources();
  const clusterRules = useRules("");
  const namespaceRules = useRules(useNamespace());
  const mayList = (resource: DiscoveredResource): boolean => {
    const { data } = resource.namespaced ? namespaceRules : clusterRules;
    return !data || Boolean(data.incomplete) || allows(data, "list", resource);
  };
  const listable = (resources.data ?? []).filter(({ verbs }) => verbs.includes("list"));
  const permitted = listable.filter(mayList);
  const groups = groupKinds(showAll ? listable : permitted, search);
  const isLoading = clusterRules.loading || namespaceRules.loading;
  const openFirst = ({ key }: KeyboardEvent): void => {
    const matching = groups.flatMap((group) => group.resources);
    const first = resourceNamed(matching, search.trim()) ?? matching[0];
    if (key === "Enter" && first) route(links.list(first));
  };
  return (
    <Page title="All kinds" subtitle="Every kind that the cluster serves, including custom resources.">
      <div class="row resources-toolbar">
        <SearchField label="Filter kinds" value={search} onChange={setSearch} onKeyDown={openFirst} />
        {!isLoading && permitted.length < listable.length && (
          <Checkbox
            label={`Show ${formatCount(listable.length - permitted.length, "kind")} that you may not list here`}
            checked={showAll !== ""}
            onChange={(isOn) => setShowAll(isOn ? "1" : "")}
          />
        )}
      </div>
      <Async
        value={isLoading ? { loading: true } : { ...resources, data: resources.data && groups }}
        empty={
          <Card>
            <Empty icon={SearchX} title="No kinds to show">
              {search ? "Search by kind, short name or API group." : "Select a namespace in which you have a role."}
            </Empty>
          </Card>
        }
      >
        {() => (
          <div class="resources-kinds">
            {groups.map((group) => (
              <Group key={group.title} group={group} />
            ))}
          </div>
        )}
      </Async>
    </Page>
  );
}

function Group({ group: { title, isCustom, resources } }: { group: KindGroup }): VNode {
  const isAmbiguous = ({ kind }: DiscoveredResource): boolean =>
    resources.filter((each) => each.kind === kind).length > 1;
  return (
    <Card flush title={title} subtitle={isCustom && "Custom resources"}>
      <ul class="plain-list">
        {resources.map((resource) => (
          <li key={qualifiedName(resource)}>
            <a href={links.list(resource)} title={qualifiedName(resource)}>
              <span class="truncate">{pluralTitle(resource)}</span>{" "}
              <span class="muted small">{(isAmbiguous(resource) && resource.group) || resource.shortNames[0]}</span>
            </a>
          </li>
        ))}
      </ul>
    </Card>
  );
}
