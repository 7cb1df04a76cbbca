"""What the user runs on the source, and the requests that show whether it works."""

import contextlib
import http.client
import json
import os
import random
import sys
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from import_lab import distribution
from import_lab.commands import IMAGES, Client, Json, eventually, issue_certificate, run
from import_lab.objects import (
    PYTHON,
    binding,
    claim,
    definition,
    pod_spec,
    resource,
    service,
    volume_workload,
    workload,
)
from import_lab.source import CONFIGURATION, Source, encoded

HERE = Path(__file__).resolve().parent
APPLICATION_IMAGES = [IMAGES / "python.tar", IMAGES / "postgresql.tar"]
# Only the mirror in registries.yaml has this image.
MIRRORED_IMAGE = "registry.test/tools:1"
CUSTOM_DNS = "office.test:53 {\n  hosts {\n    192.0.2.77 printer.office.test\n  }\n}\n"


def python_server(name: str, port: Json, *files: Path) -> list[Json]:
    """A Deployment that runs the first file, and its Service."""
    labels = {"app": name.split("/")[1]}
    container = {
        "image": PYTHON,
        "command": ["python3", f"/app/{files[0].name}"],
        "volumeMounts": [{"name": "app", "mountPath": "/app"}],
        "readinessProbe": {"tcpSocket": {"port": 8000}, "periodSeconds": 2},
    }
    return [
        resource("v1", "Namespace", name.split("/")[0]),
        resource("v1", "Secret", name, data={file.name: encoded(file) for file in files}),
        workload("Deployment", name, labels, pod_spec(container, volumes=[{"name": "app", "secret": {"secretName": labels["app"]}}])),
        service(name, labels, [port | {"targetPort": 8000}]),
    ]


def webhook(source: Source, name: str, namespace: str, resources: list[str]) -> Json:
    """Sends the writes in a namespace to the Service widgets/NAME, and rejects them if that fails."""
    hook = {
        "name": f"{name}.example.test",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "failurePolicy": "Fail",
        "clientConfig": {"service": {"namespace": "widgets", "name": name}, "caBundle": encoded(source.ca)},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": resources}],
    }
    return resource("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", name, webhooks=[hook])


def widget(name: str, **labels: str) -> Json:
    return resource("example.test/v1", "Widget", f"widgets/{name}", {"labels": labels}, spec=pod_spec({}))


def install_operator(source: Source) -> None:
    identity = issue_certificate(source.directory, "tls", "/CN=operator", "DNS:operator.widgets.svc")
    token = {"annotations": {"kubernetes.io/service-account.name": "robot"}}
    source.create(
        definition("example.test", "v1", "Widget"),
        *python_server("widgets/operator", {"port": 443}, HERE / "pods/widgets.py", *identity),
        binding("widgets", "cluster-admin", {"kind": "ServiceAccount", "namespace": "widgets", "name": "default"}),
        resource("v1", "ServiceAccount", "widgets/robot"),
        resource("v1", "Secret", "widgets/robot", token, type="kubernetes.io/service-account-token"),
    )
    source.wait_for("/apis/example.test/v1/widgets")
    source.create(widget("first"), webhook(source, "operator", "widgets", ["widgets"]), claim("widgets/journal"))
    source.provision("widgets", "journal")


def install_files(source: Source) -> None:
    """An idle volume in the hostPath form of older k3s versions."""
    # The delay leaves time to inject a fault during the stop.
    source.create(*volume_workload("files", lifecycle={"preStop": {"sleep": {"seconds": 2}}}))
    path = source.provision("files", "files", "hostPath")
    (path / "large").write_bytes(random.Random(0).randbytes(48 << 20))
    (path / "empty directory").mkdir(0o750)
    private = path / "it's private"
    private.write_text("text")
    private.chmod(0o600)
    os.chown(private, 1234, 5678)
    (path / "hard link").hardlink_to(private)
    (path / "link").symlink_to("/absent")


def start_mirror(source: Source) -> None:
    address, configuration = f"{source.address}:5000", source.directory / "registry.json"
    configuration.write_text(json.dumps({"version": "0.1", "storage": {"inmemory": {}}, "http": {"addr": address}}))
    source.processes.start("registry", ["docker-registry", "serve", str(configuration)])
    copy = ["skopeo", "copy", "--dest-tls-verify=false", f"docker-archive:{source.busybox}", f"docker://{address}/tools:1"]
    eventually("the registry", lambda: run(*copy))
    (CONFIGURATION / "registries.yaml").write_text(f'mirrors:\n  registry.test:\n    endpoint: ["http://{address}"]\n')


def install(source: Source) -> None:
    source.create(resource("v1", "ConfigMap", "kube-system/coredns-custom", data={"office.server": CUSTOM_DNS}))
    distribution.install_all(source)
    source.load_image(IMAGES / "postgresql.tar")
    source.helm("install", "shop", HERE / "shop", "-n", "shop", "--create-namespace")
    source.provision("shop", "data-db-0")
    install_operator(source)
    install_files(source)
    start_mirror(source)
    chart = distribution.helm_chart("notes", chart="notes", repo="https://charts.test", version="1.0.0", targetNamespace="default")
    source.create(*distribution.addon("notes", chart), *python_server("routes/echo", {"name": "http", "port": 80}, HERE / "pods/echo.py"))
    distribution.install_chart(source, "notes", [workload("DaemonSet", "default/notes", {"app": "notes"}, pod_spec({}))])
    source.kubectl("apply", "-n", "routes", "-f", HERE / "routes.yaml")
    wait_until_serving(source)
    source.kubectl("wait", "-n", "shop", "job/migrate", "--for=condition=Complete", "--timeout=120s")
    # kube-proxy masquerades clients on the node, but the address lists must see this one as Shoal does.
    run("iptables", "-t", "nat", "-I", "POSTROUTING", "-s", source.address, "-d", "10.42.0.0/16", "-j", "ACCEPT")
    check_routes(source, "record", source)


def check_routes(source: Source, action: str, cluster: Client) -> None:
    command = [sys.executable, "-B", HERE / "routes.py", action, cluster.address, source.directory / "routes.json"]
    eventually("the routes", lambda: run(*command) is not None)


def site(cluster: Client, method: str = "GET") -> Json:
    request = urllib.request.Request(f"http://{cluster.address}/order", headers={"Host": "shop.test"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return dict(json.load(response))
    except http.client.HTTPException as error:
        raise OSError(error) from error


def running_pods(cluster: Client) -> list[str]:
    """The namespaces of the user's ready pods, without those of Jobs."""
    pods = cluster.get("pods", "-A", "-l", "!job-name", "--field-selector=metadata.namespace!=kube-system")["items"]
    return sorted(pod["metadata"]["namespace"] for pod in pods if any(c["ready"] for c in pod["status"].get("containerStatuses", [])))


def wait_for_pods(cluster: Client) -> None:
    expected = ["default", "files", "routes", "shop", "shop", "shop", "widgets", "widgets", "widgets"]
    eventually("the pods", lambda: running_pods(cluster) == expected)


def wait_until_serving(cluster: Client) -> Json:
    wait_for_pods(cluster)
    return eventually("the site", lambda: site(cluster))


def describe_files(cluster: Client) -> str:
    script = "cd /data; stat -c '%N %F %a %u %g' . *; stat -c '%h %Y' large it*; md5sum large it*"
    return cluster.kubectl("exec", "-n", "files", "deployment/files", "--", "sh", "-ec", script)


@contextlib.contextmanager
def placing_orders(cluster: Client) -> Iterator[set[str]]:
    """Writes rows in the background. Yields the IDs of all rows that the site has acknowledged."""
    eventually("an order", lambda: site(cluster, "POST"))
    orders = set(site(cluster)["order"])
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.1):
            with contextlib.suppress(OSError):
                orders.add(site(cluster, "POST")["id"])

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield orders
    finally:
        done.set()
        writer.join()
