// Resolves the resource in the address of a list page or an object page. An alias such as `deploy` redirects.
import { SearchX } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation, useRoute } from "preact-iso";
import { useEffect } from "preact/hooks";
import { type DiscoveredResource, refreshResources, resourceNamed, useResources } from "../api/discovery";
import { qualifiedName } from "../api/objects";
import { links } from "../links";
import { Async, Button, Card, Empty, Loading, Page } from "../ui";
import "./resources.css";

export function RoutedResource({ children }: { children: (resource: DiscoveredResource) => VNode }): VNode {
  const name = useRoute().params.resource ?? "";
  const resources = useResources();
  const resource = resourceNamed(resources.data, name);
  const isUnknown = resources.data !== undefined && !resource;
  // The definition may be newer than the last discovery.
  useEffect(() => {
    if (isUnknown) refreshResources();
  }, [isUnknown, name]);
  const { route } = useLocation();
  const canonical = resource ? qualifiedName(resource) : name;
  useEffect(() => {
    if (canonical === name) return;
    const path = location.pathname.replace(/(\/resources\/)[^/]+/, `$1${encodeURIComponent(canonical)}`);
    route(path + location.search, true);
  }, [canonical, name, route]);
  if (resource) return canonical === name ? children(resource) : <Loading />;
  return (
    <Page title={name} breadcrumbs={[{ label: "All kinds", href: links.kinds() }]}>
      <Card>
        <Async value={resources}>
          {() => (
            <Empty
              icon={SearchX}
              title="The cluster does not serve this resource"
              action={<Button href={links.kinds()}>Show all kinds</Button>}
            >
              Check the name, or install the CustomResourceDefinition.
            </Empty>
          )}
        </Async>
      </Card>
    </Page>
  );
}
