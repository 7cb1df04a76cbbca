"""Short forms of Kubernetes objects."""

from .commands import Json

# The lab serves the host's static busybox under the name that the local-path provisioner of k3s uses.
BUSYBOX = "rancher/mirrored-library-busybox:1.36.1"
PYTHON = "python:soak"
RBAC = "rbac.authorization.k8s.io"


def resource(api_version: str, kind: str, name: str, metadata: Json | None = None, **fields: object) -> Json:
    """`name` is NAME or NAMESPACE/NAME."""
    namespace, _, name = name.rpartition("/")
    identity = {"name": name} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": api_version, "kind": kind, "metadata": identity | (metadata or {}), **fields}


def definition(group: str, version: str, kind: str) -> Json:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    plural = kind.lower() + "s"
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
    }
    return resource("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def pod_spec(container: Json, **fields: object) -> Json:
    """The default container sleeps until SIGTERM."""
    default = {"name": "main", "image": BUSYBOX, "command": ["sh", "-c", "trap exit TERM; sleep 86400 & wait"]}
    return {"containers": [default | container], **fields}


def workload(kind: str, name: str, labels: Json, pod: Json) -> Json:
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return resource("apps/v1", kind, name, {"labels": labels}, spec=spec)


def service(name: str, labels: Json, ports: list[Json], **fields: object) -> Json:
    return resource("v1", "Service", name, {"labels": labels}, spec={"selector": labels, "ports": ports, **fields})


def reader_role(name: str) -> Json:
    rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "watch"]}
    return resource(f"{RBAC}/v1", "ClusterRole", name, rules=[rule])


def binding(name: str, role: str, subject: Json) -> Json:
    reference = {"apiGroup": RBAC, "kind": "ClusterRole", "name": role}
    return resource(f"{RBAC}/v1", "ClusterRoleBinding", name, roleRef=reference, subjects=[subject])


def claim(name: str) -> Json:
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "local-path", "resources": {"requests": {"storage": "8Gi"}}}
    return resource("v1", "PersistentVolumeClaim", name, spec=spec)


def volume_workload(namespace: str, **container_fields: object) -> list[Json]:
    """A namespace with the Deployment `files`, which mounts the claim `files` at /data."""
    container = {"volumeMounts": [{"name": "data", "mountPath": "/data"}], **container_fields}
    pod = pod_spec(container, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "files"}}])
    return [
        resource("v1", "Namespace", namespace),
        claim(f"{namespace}/files"),
        workload("Deployment", f"{namespace}/files", {"app": "files"}, pod),
    ]
