// The page of one object of any kind: its header and its tabs.
import { SearchX } from "lucide-preact";
import type { VNode } from "preact";
import { useRoute } from "preact-iso";
import { useRef } from "preact/hooks";
import type { DiscoveredResource } from "../api/discovery";
import { useObject } from "../api/hooks";
import { type KubeObject, qualifiedName } from "../api/objects";
import { hasCode } from "../api/request";
import { healthOf } from "../applications/health";
import { links, NO_NAMESPACE } from "../links";
import { MissingPod } from "../pods/DeletedLogs";
import { Age, Async, Badge, Button, Card, Empty, Notice, Page, Tabs, Tag, useQueryParameter } from "../ui";
import type { PageProps } from "../ui/Page";
import { Changes } from "../undo/Changes";
import { DeleteButton } from "./DeleteButton";
import { pluralTitle } from "./groups";
import { RoutedResource } from "./RoutedResource";
import type { ObjectProps } from "./view";
import { viewOf } from "./views";

export function ObjectPage(): VNode {
  const { namespace = NO_NAMESPACE, name = "" } = useRoute().params;
  return (
    <RoutedResource>
      {(resource) => (
        <LiveObject
          key={[qualifiedName(resource), namespace, name].join("/")}
          resource={resource}
          namespace={resource.namespaced ? namespace : undefined}
          name={name}
        />
      )}
    </RoutedResource>
  );
}

interface LiveObjectProps {
  resource: DiscoveredResource;
  namespace: string | undefined;
  name: string;
}

function LiveObject({ resource, namespace, name }: LiveObjectProps): VNode {
  const loaded = useObject(resource, namespace, name);
  // A deleted object stays on the page, so that the user does not lose a log or an edit.
  const last = useRef<KubeObject | undefined>(undefined);
  const isMissing = hasCode(loaded.error, 404);
  if (loaded.data || !isMissing) last.current = loaded.data;
  const object = last.current;
  const breadcrumbs = [
    { label: "All kinds", href: links.kinds() },
    { label: pluralTitle(resource), href: links.list(resource) },
    ...(namespace ? [{ label: namespace, href: links.list(resource, { namespace }) }] : []),
  ];
  if (!object)
    return (
      <Page title={name} breadcrumbs={breadcrumbs}>
        {isMissing ? (
          <>
            <Missing resource={resource} namespace={namespace} name={name} />
            <Changes isOptional target={{ resource: qualifiedName(resource), namespace, name }} />
          </>
        ) : (
          <Card>
            <Async value={loaded}>{() => null}</Async>
          </Card>
        )}
      </Page>
    );
  return <Loaded resource={resource} object={object} breadcrumbs={breadcrumbs} isDeleted={isMissing} />;
}

interface LoadedProps extends ObjectProps, Pick<PageProps, "breadcrumbs"> {
  resource: DiscoveredResource;
  isDeleted: boolean;
}

function Loaded({ resource, object, breadcrumbs, isDeleted }: LoadedProps): VNode {
  const [tabId, setTab] = useQueryParameter("tab");
  const name = object.metadata?.name ?? "";
  const props = { resource, object };
  const { tabs, Actions, Status = HealthBadge } = viewOf(resource, object);
  const tab = tabs.find(({ id }) => id === tabId) ?? tabs[0];
  const badge = (
    <>
      <Tag>{resource.kind}</Tag>
      {isDeleted ? <Badge health="unknown">Deleted</Badge> : <Status {...props} />}
    </>
  );
  const actions = !isDeleted && (
    <>
      {Actions && <Actions {...props} />}
      {resource.verbs.includes("delete") && <DeleteButton {...props} />}
    </>
  );
  return (
    <Page title={name} breadcrumbs={breadcrumbs} badge={badge} actions={actions}>
      {isDeleted ? (
        <Notice health="unknown">This {resource.kind} was deleted. The page shows its last state.</Notice>
      ) : (
        <Terminating {...props} />
      )}
      <Tabs label={`${resource.kind} ${name}`} tabs={tabs} selected={tab?.id ?? ""} onSelect={setTab}>
        {tab && <tab.Component key={object.metadata?.uid} {...props} />}
      </Tabs>
    </Page>
  );
}

function HealthBadge({ object }: ObjectProps): VNode | null {
  const { health, reason } = healthOf(object);
  // Many kinds, such as ConfigMap, have no state.
  if (reason === "") return null;
  return (
    <Badge health={health} title={reason}>
      {reason}
    </Badge>
  );
}

function Terminating({ object }: ObjectProps): VNode | null {
  const { deletionTimestamp, finalizers = [] } = object.metadata ?? {};
  if (!deletionTimestamp || finalizers.length === 0) return null;
  return (
    <Notice health="progressing" title="Deletion is waiting for finalizers">
      The deletion was due <Age time={deletionTimestamp} ago />. Remaining finalizers: {finalizers.join(", ")}.
    </Notice>
  );
}

function Missing({ resource, namespace = "", name }: LiveObjectProps): VNode {
  const action = <Button href={links.list(resource)}>Show all {pluralTitle(resource)}</Button>;
  const card = (
    <Card>
      <Empty icon={SearchX} title={`${resource.kind} ${name} does not exist`} action={action}>
        It may have been deleted. If it is created, it appears here.
      </Empty>
    </Card>
  );
  if (qualifiedName(resource) !== "pods") return card;
  return (
    <MissingPod namespace={namespace} name={name}>
      {card}
    </MissingPod>
  );
}
