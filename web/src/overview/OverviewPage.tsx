// The first page: the health verdict, the current problems, and capacity and usage.
import type { Node, PersistentVolumeClaim, Pod } from "kubernetes-types/core/v1";
import { Lock } from "lucide-preact";
import type { VNode } from "preact";
import { useAdministrator, usePermission } from "../api/access";
import { CLAIMS, DAEMON_SETS, DEPLOYMENTS, JOBS, NODES, PODS, STATEFUL_SETS } from "../api/builtin";
import { useIsStale } from "../api/quorum";
import { hasCode } from "../api/request";
import { connection } from "../api/stream";
import { useClusterStatus } from "../cluster/status";
import { useNamespace } from "../frame/namespace";
import { Card, Empty, ErrorState, Loading, Page, useNow } from "../ui";
import { Capacity, Quotas, TopPods } from "./Capacity";
import { ProblemList } from "./ProblemList";
import { findProblems } from "./problems";
import { Summary } from "./Summary";
import { useReadableList } from "./useReadableList";
import { headlineOf } from "./verdict";
import { Warnings } from "./Warnings";
import { groupPods } from "./workloads";
import "./overview.css";

/** A pod can become a problem through the passage of time alone. */
const REEVALUATE_SECONDS = 5;

export function OverviewPage(): VNode {
  const namespace = useNamespace();
  const canListPods = usePermission("list", PODS, { namespace });
  return (
    <Page title="Overview">
      {canListPods === false ? (
        <Card>
          <Empty icon={Lock} title={`You do not have permission to list pods in ${namespace}`}>
            Select your namespace at the top of the page. If it is not listed, type its name.
          </Empty>
        </Card>
      ) : (
        <Overview namespace={namespace} />
      )}
    </Page>
  );
}

function Overview({ namespace }: { namespace: string }): VNode {
  const now = useNow(REEVALUATE_SECONDS);
  const administrator = useAdministrator();
  const status = useClusterStatus();
  const nodes = useReadableList<Node>(NODES, namespace);
  const pods = useReadableList<Pod>(PODS, namespace);
  const claims = useReadableList<PersistentVolumeClaim>(CLAIMS, namespace);
  const controllers = [
    useReadableList(DEPLOYMENTS, namespace),
    useReadableList(STATEFUL_SETS, namespace),
    useReadableList(DAEMON_SETS, namespace),
    useReadableList(JOBS, namespace),
  ];
  const sources = [administrator, status, nodes, pods, claims, ...controllers];
  const error = sources.find(({ error }) => error && !hasCode(error, 403))?.error;
  const isConnected = connection.value !== "lost";
  const isStale = useIsStale(namespace);
  const verdict = status.data?.verdict;
  const { workloads, unowned } = groupPods(
    controllers.flatMap(({ data }) => data ?? []),
    pods.data ?? [],
    now,
  );
  const problems = findProblems({ verdict, nodes: nodes.data, claims: claims.data, workloads, unowned }, now);
  const isCurrent = isConnected && !error && !isStale;
  const isLoading = sources.some(({ loading }) => loading);
  // A problem is shown at once, but "healthy" requires every response.
  const headline =
    isLoading && problems.length === 0
      ? undefined
      : headlineOf(problems, { namespace, cluster: verdict?.health, isCurrent });
  return (
    <>
      <Summary headline={headline} status={status.data} nodes={nodes.data} workloads={workloads} pods={pods.data} />
      {error && isConnected && <ErrorState error={error} />}
      <div class="overview-columns">
        <div class="stack">
          {headline ? (
            <ProblemList problems={problems} isCurrent={isCurrent} />
          ) : (
            <Card flush>
              <Loading />
            </Card>
          )}
          <Warnings namespace={namespace} />
        </div>
        <div class="stack">
          <Capacity namespace={namespace} nodes={nodes.data} pods={pods.data} />
          {namespace && <Quotas namespace={namespace} />}
          <TopPods namespace={namespace} pods={pods.data} />
        </div>
      </div>
    </>
  );
}
