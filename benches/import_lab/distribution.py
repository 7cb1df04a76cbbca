"""The objects that k3s bundles, with their names and ownership marks.

CoreDNS and Traefik are the real programs. The pods of the local-path provisioner, metrics-server and ServiceLB only sleep, and
this module writes what the controllers of k3s would. Roles and schemas are simplified.
"""

import hashlib
import json

from .commands import PROGRAMS, Json
from .objects import (
    BUSYBOX,
    PYTHON,
    binding,
    definition,
    pod_spec,
    reader_role,
    resource,
    service,
    workload,
)
from .source import NODE, STORAGE, Source

SYSTEM = "kube-system"
TRAEFIK_KINDS = [
    *("IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP"),
    *("ServersTransport", "ServersTransportTCP", "TLSOption", "TLSStore", "TraefikService"),
]
COREFILE = """\
.:53 {
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa
    hosts /etc/coredns/NodeHosts {
      fallthrough
    }
    import /etc/coredns/custom/*.override
}
import /etc/coredns/custom/*.server
"""


def owned(owner_kind: str, owner: str, objects: list[Json], set_id: str = "") -> list[Json]:
    marks = {"id": set_id, "owner-gvk": owner_kind, "owner-name": owner, "owner-namespace": SYSTEM}
    for item in objects:
        metadata = item["metadata"]
        metadata.setdefault("annotations", {}).update({f"objectset.rio.cattle.io/{key}": value for key, value in marks.items()})
        metadata["labels"] = metadata.get("labels", {}) | {"objectset.rio.cattle.io/hash": hashlib.sha1(owner.encode()).hexdigest()}
    return objects


def addon(name: str, *objects: Json) -> list[Json]:
    """The objects of a file in the manifests directory."""
    spec = {"source": f"/var/lib/rancher/k3s/server/manifests/{name}.yaml"}
    return [resource("k3s.cattle.io/v1", "Addon", f"{SYSTEM}/{name}", spec=spec), *owned("k3s.cattle.io/v1, Kind=Addon", name, [*objects])]


def service_account(name: str, role: str, binding_name: str = "") -> list[Json]:
    subject = {"kind": "ServiceAccount", "namespace": SYSTEM, "name": name}
    return [resource("v1", "ServiceAccount", f"{SYSTEM}/{name}"), binding(binding_name or role, role, subject)]


def program_pod(name: str, arguments: list[str], config_maps: dict[str, str]) -> Json:
    """Runs a program of the host, which saves building an image of it."""
    volumes: list[Json] = [{"name": "programs", "hostPath": {"path": str(PROGRAMS)}}]
    volumes += [{"name": key, "configMap": {"name": key, "optional": True}} for key in config_maps]
    mounts = [{"name": key, "mountPath": path, "readOnly": True} for key, path in ({"programs": "/opt"} | config_maps).items()]
    container = {"name": name, "image": PYTHON, "command": [f"/opt/bin/{name}"], "args": arguments, "volumeMounts": mounts}
    return pod_spec(container, volumes=volumes, serviceAccountName=name, priorityClassName="system-cluster-critical")


def coredns(address: str) -> list[Json]:
    labels = {"k8s-app": "kube-dns"}
    pod = program_pod("coredns", ["-conf", "/etc/coredns/Corefile"], {"coredns": "/etc/coredns", "coredns-custom": "/etc/coredns/custom"})
    ports: list[Json] = [{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]
    return addon(
        "coredns",
        reader_role("system:coredns"),
        *service_account("coredns", "system:coredns"),
        resource("v1", "ConfigMap", f"{SYSTEM}/coredns", data={"Corefile": COREFILE, "NodeHosts": f"{address} {NODE}\n"}),
        workload("Deployment", f"{SYSTEM}/coredns", labels, pod),
        service(f"{SYSTEM}/kube-dns", labels, ports, clusterIP="10.43.0.10"),
    )


def local_storage() -> list[Json]:
    name = "local-path-provisioner"
    annotations = {"defaultVolumeType": "local", "storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = resource("storage.k8s.io/v1", "StorageClass", "local-path", {"annotations": annotations})
    data = {
        "config.json": json.dumps({"nodePathMap": [{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": [str(STORAGE)]}]}),
        "helperPod.yaml": f'apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - name: helper-pod\n    image: "{BUSYBOX}"\n',
    }
    return addon(
        "local-storage",
        reader_role(f"{name}-role"),
        *service_account(f"{name}-service-account", f"{name}-role", f"{name}-bind"),
        workload("Deployment", f"{SYSTEM}/{name}", {"app": name}, pod_spec({})),
        storage_class | {"provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer"},
        resource("v1", "ConfigMap", f"{SYSTEM}/local-path-config", data=data),
    )


def metrics_server() -> list[Json]:
    """Its APIService is never available, so discovery is always incomplete."""
    name, labels = "metrics-server", {"k8s-app": "metrics-server"}
    spec: Json = {"service": {"namespace": SYSTEM, "name": name}, "group": "metrics.k8s.io", "version": "v1beta1"}
    spec |= {"insecureSkipTLSVerify": True, "groupPriorityMinimum": 100, "versionPriority": 100}
    account, role_binding = service_account(name, f"system:{name}")
    return [
        *addon("resource-reader", reader_role(f"system:{name}"), role_binding),
        *addon(f"{name}-deployment", account, workload("Deployment", f"{SYSTEM}/{name}", labels, pod_spec({}))),
        *addon(f"{name}-service", service(f"{SYSTEM}/{name}", labels, [{"name": "https", "port": 443}])),
        *addon("metrics-apiservice", resource("apiregistration.k8s.io/v1", "APIService", "v1beta1.metrics.k8s.io", spec=spec)),
    ]


def server_objects() -> list[Json]:
    def user_role(name: str) -> list[Json]:
        return [reader_role(name), binding(name, name, {"kind": "User", "name": name})]

    kubelet_admin = binding("kube-apiserver-kubelet-admin", "system:kubelet-api-admin", {"kind": "User", "name": "kube-apiserver"})
    return [
        *addon("rolebindings", kubelet_admin, *user_role("system:k3s-controller")),
        *addon("ccm", *user_role("k3s-cloud-controller-manager")),
        *addon("runtimes", *(resource("node.k8s.io/v1", "RuntimeClass", name, handler=name) for name in ("crun", "nvidia"))),
        resource("v1", "Secret", f"{SYSTEM}/k3s-serving", type="kubernetes.io/tls", data={"tls.crt": "", "tls.key": ""}),
        resource("v1", "Secret", f"{SYSTEM}/{NODE}.node-password.k3s", stringData={"hash": "unused"}),
    ]


def traefik() -> list[Json]:
    labels = {"app.kubernetes.io/name": "traefik", "app.kubernetes.io/instance": "traefik-kube-system"}
    arguments = ["--entryPoints.web.address=:8000/tcp", "--entryPoints.websecure.address=:8443/tcp"]
    arguments += ["--entryPoints.websecure.http.tls=true", "--providers.kubernetescrd", "--providers.kubernetesingress"]
    pod = program_pod("traefik", [*arguments, "--global.checkNewVersion=false"], {})
    pod["containers"][0]["ports"] = [{"name": "web", "containerPort": 8000}, {"name": "websecure", "containerPort": 8443}]
    ports: list[Json] = [{"name": name, "port": port, "targetPort": name} for name, port in (("web", 80), ("websecure", 443))]
    default = {"labels": labels, "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}
    return [
        reader_role("traefik-kube-system"),
        *service_account("traefik", "traefik-kube-system"),
        workload("Deployment", f"{SYSTEM}/traefik", labels, pod),
        service(f"{SYSTEM}/traefik", labels, ports, type="LoadBalancer", externalTrafficPolicy="Local"),
        resource("networking.k8s.io/v1", "IngressClass", "traefik", default, spec={"controller": "traefik.io/ingress-controller"}),
    ]


def helm_chart(name: str, **spec: object) -> Json:
    metadata = {"finalizers": ["wrangler.cattle.io/on-helm-chart-remove"]}
    return resource("helm.cattle.io/v1", "HelmChart", f"{SYSTEM}/{name}", metadata, spec=spec)


def install_chart(source: Source, name: str, objects: list[Json]) -> None:
    """Installs the release of an existing HelmChart, and leaves what the Helm controller leaves."""
    chart = source.get("-n", SYSTEM, "helmchart", name)
    directory = source.directory / "charts" / name
    (directory / "templates").mkdir(parents=True)
    (directory / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": name, "version": "1.0.0"}))
    (directory / "templates/all.yaml").write_text("\n---\n".join(json.dumps(item, indent=1) for item in objects))
    source.helm("install", name, directory, "-n", chart["spec"].get("targetNamespace", SYSTEM), "--disable-openapi-validation")
    owner = {"apiVersion": chart["apiVersion"], "kind": "HelmChart", "name": name, "uid": chart["metadata"]["uid"]}
    metadata = {"labels": {"helmcharts.helm.cattle.io/chart": name}, "ownerReferences": [owner]}
    job = {"template": {"spec": pod_spec({"command": ["true"]}, restartPolicy="OnFailure")}}
    remains = [
        *service_account(f"helm-{name}", "cluster-admin", f"helm-{SYSTEM}-{name}"),
        resource("v1", "ConfigMap", f"{SYSTEM}/chart-content-{name}"),
        resource("v1", "Secret", f"{SYSTEM}/chart-values-{name}"),
        resource("batch/v1", "Job", f"{SYSTEM}/helm-install-{name}", metadata, spec=job),
    ]
    source.create(*owned("helm.cattle.io/v1, Kind=HelmChart", name, remains, "helm-controller-chart-registration"))


def expose_traefik(source: Source) -> None:
    """As with ServiceLB, a pod holds the host ports, and kube-proxy routes the address in the Service's status."""
    name = "svclb-traefik-" + source.get("-n", SYSTEM, "service/traefik")["metadata"]["uid"][:8]
    labels = {"app": name, "svccontroller.k3s.cattle.io/svcname": "traefik", "svccontroller.k3s.cattle.io/svcnamespace": SYSTEM}
    pod = pod_spec({"ports": [{"containerPort": port, "hostPort": port} for port in (80, 443)]}, serviceAccountName="svclb")
    daemon_set = workload("DaemonSet", f"{SYSTEM}/{name}", labels, pod)
    source.create(resource("v1", "ServiceAccount", f"{SYSTEM}/svclb"), *owned("/v1, Kind=Service", "traefik", [daemon_set]))
    source.patch(SYSTEM, "service/traefik", {"status": {"loadBalancer": {"ingress": [{"ip": source.address}]}}}, "--subresource=status")


def install_storage(source: Source) -> None:
    groups = {"k3s.cattle.io": ("Addon", "ETCDSnapshotFile"), "helm.cattle.io": ("HelmChart", "HelmChartConfig")}
    source.create(*(definition(group, "v1", kind) for group, kinds in groups.items() for kind in kinds))
    source.wait_for("/apis/helm.cattle.io/v1/helmchartconfigs")
    annotations = {"k3s.io/hostname": NODE, "k3s.io/node-args": '["server"]', "flannel.alpha.coreos.com/backend-type": "vxlan"}
    labels = {"node-role.kubernetes.io/control-plane": "true"}
    source.patch(SYSTEM, f"node/{NODE}", {"metadata": {"annotations": annotations, "labels": labels}})
    source.create(*server_objects(), *local_storage())


def install_all(source: Source) -> None:
    install_storage(source)
    charts = [helm_chart(name, chart=f"https://%{{KUBERNETES_API}}%/static/charts/{name}-1.0.0.tgz") for name in ("traefik-crd", "traefik")]
    source.create(*coredns(source.address), *addon("traefik", *charts))
    install_chart(source, "traefik-crd", [definition("traefik.io", "v1alpha1", kind) for kind in TRAEFIK_KINDS])
    install_chart(source, "traefik", traefik())
    expose_traefik(source)
    source.create(*metrics_server())
