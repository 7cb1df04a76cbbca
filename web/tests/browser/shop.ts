// A small application for the tests that visit every page. `worker` crashes, and `report` fits no node.
import { type Cluster, expect } from "../support/fixtures";

function workload(name: string, replicas: number, container: object): { spec: object } & Record<string, unknown> {
  const labels = { app: name };
  const containers = [{ name, image: "shoal.local/toolbox", ...container }];
  const template = { metadata: { labels }, spec: { containers, terminationGracePeriodSeconds: 1 } };
  return {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name },
    spec: { replicas, selector: { matchLabels: labels }, template },
  };
}

function service(name: string, port: number): object {
  return {
    apiVersion: "v1",
    kind: "Service",
    metadata: { name },
    spec: { selector: { app: name }, ports: [{ port }] },
  };
}

export const WORKER = workload("worker", 1, { command: ["sh", "-c", "echo cannot connect to the queue; exit 3"] });

/** Returns when `web` is available. */
export async function deployShop(cluster: Cluster, namespace: string): Promise<void> {
  const resources = { requests: { cpu: "100m", memory: "128Mi" } };
  const database = workload("db", 1, {
    command: ["tcp-echo"],
    resources,
    volumeMounts: [{ name: "data", mountPath: "/data" }],
  });
  const claim = {
    metadata: { name: "data" },
    spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "64Mi" } } },
  };
  const paths = [{ path: "/", pathType: "Prefix", backend: { service: { name: "web", port: { number: 8080 } } } }];
  await cluster.apply(
    namespace,
    workload("web", 3, {
      command: ["http-echo"],
      resources,
      readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 },
    }),
    service("web", 8080),
    {
      apiVersion: "networking.k8s.io/v1",
      kind: "Ingress",
      metadata: { name: "web" },
      spec: { rules: [{ host: `${namespace}.example`, http: { paths } }] },
    },
    { ...database, kind: "StatefulSet", spec: { ...database.spec, serviceName: "db", volumeClaimTemplates: [claim] } },
    service("db", 5432),
    WORKER,
    workload("report", 1, { command: ["sleep", "3600"], resources: { requests: { cpu: "640" } } }),
    { apiVersion: "v1", kind: "Secret", metadata: { name: "db" }, stringData: { password: "example" } },
  );
  const available = ["get", "deployment/web", "-n", namespace, "-o", "jsonpath={.status.availableReplicas}"];
  await expect.poll(() => cluster.kubectl(available)).toBe("3");
}

export function podOf(cluster: Cluster, namespace: string, app: string): Promise<string> {
  return cluster.kubectl([
    "get",
    "pods",
    "-n",
    namespace,
    "-l",
    `app=${app}`,
    "-o",
    "jsonpath={.items[0].metadata.name}",
  ]);
}
