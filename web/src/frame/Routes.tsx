// Maps addresses to pages, and confines a page's failure to that page.
import { Bug, SearchX } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { Route, Router, useLocation } from "preact-iso";
import { useEffect, useErrorBoundary } from "preact/hooks";
import { toError } from "../api/request";
import { ApplicationsPage } from "../applications/ApplicationsPage";
import { ClusterPage } from "../cluster/ClusterPage";
import { CreatePage } from "../editor/CreatePage";
import { links } from "../links";
import { OverviewPage } from "../overview/OverviewPage";
import { KindsPage } from "../resources/KindsPage";
import { ListPage } from "../resources/ListPage";
import { ObjectPage } from "../resources/ObjectPage";
import { Button, Card, Empty, Page, toast } from "../ui";
import { DeletedPage } from "../undo/DeletedPage";

// After an upgrade, the nodes no longer serve this page's chunks. Browsers report that only in the message.
addEventListener("unhandledrejection", ({ reason }) => {
  if (!/dynamically imported module|module script/.test(String(reason))) return;
  toast("Failed to load this part of the dashboard. Reload the page.", "error");
});

export function Routes(): VNode {
  const { path } = useLocation();
  // The key discards the state of one object's page before it shows another object.
  return (
    <Boundary key={path}>
      <Router>
        <Route path="/ui" component={OverviewPage} />
        <Route path="/ui/applications" component={ApplicationsPage} />
        <Route path="/ui/cluster" component={ClusterPage} />
        <Route path="/ui/create" component={CreatePage} />
        <Route path="/ui/deleted" component={DeletedPage} />
        <Route path="/ui/resources" component={KindsPage} />
        <Route path="/ui/resources/:resource" component={ListPage} />
        <Route path="/ui/resources/:resource/:namespace/:name" component={ObjectPage} />
        <Route default component={NotFoundPage} />
      </Router>
    </Boundary>
  );
}

function Boundary({ children }: { children: ComponentChildren }): VNode {
  const [error, reset] = useErrorBoundary((thrown) => console.error(thrown));
  const { url } = useLocation();
  // The back button returns to a tab that worked.
  // eslint-disable-next-line react-hooks/exhaustive-deps -- `reset` changes with every render.
  useEffect(() => reset, [url]);
  if (!error) return <>{children}</>;
  return (
    <Page title="Error">
      <Card>
        <Empty
          icon={Bug}
          title="The dashboard failed to show this page"
          action={<Button onClick={() => location.reload()}>Reload</Button>}
        >
          <code>{toError(error).message}</code>
        </Empty>
      </Card>
    </Page>
  );
}

function NotFoundPage(): VNode {
  return (
    <Page title="Page not found">
      <Card>
        <Empty
          icon={SearchX}
          title="No page has this address"
          action={<Button href={links.overview()}>Go to the overview</Button>}
        />
      </Card>
    </Page>
  );
}
