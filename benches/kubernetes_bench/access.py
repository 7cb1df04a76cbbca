"""The audit policy and the RBAC rules that both sides get."""

from pathlib import Path

from request_path import compact

from .cluster import Cluster

USER = "load"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
DEFAULT_POLICY = Path(__file__).resolve().parents[2] / "src/policy/audit/default.yaml"
# By default Shoal omits its own components' writes. Those of Kubernetes are in system:masters here.
COMPONENTS = {"level": "None", "userGroups": ["system:controllers", "system:nodes", "system:masters"]}


def write_audit_policy(directory: Path) -> Path:
    """Shoal's default policy: the metadata of clients' writes."""
    head, rules = DEFAULT_POLICY.read_text().split("\nrules:\n")
    path = directory / "audit-policy.yaml"
    path.write_text(f"{head}\nrules:\n  - {compact(COMPONENTS)}\n{rules}")
    return path


def grants() -> list[tuple[str, object]]:
    """The paths and bodies that give USER the pods of the default namespace."""
    verbs = ["create", "get", "list", "watch", "patch", "delete"]
    role = {"rules": [{"apiGroups": [""], "resources": ["pods", "pods/status"], "verbs": verbs}]}
    subject = {"apiGroup": "rbac.authorization.k8s.io", "name": USER}
    binding = {"roleRef": subject | {"kind": "ClusterRole"}, "subjects": [subject | {"kind": "User"}]}
    return [
        (f"{RBAC}/clusterroles", {"metadata": {"name": USER}, **role}),
        (f"{RBAC}/namespaces/default/rolebindings", {"metadata": {"name": USER}, **binding}),
    ]


async def grant(cluster: Cluster) -> None:
    for path, body in grants():
        await cluster.create(path, body)


def verify_audit(cluster: Cluster, creates: int) -> None:
    """Fails unless the audit log has each create of USER. Reading the log changes the side's working set."""
    lines = (line for file in cluster.audit_log.parent.iterdir() for line in file.read_text().splitlines())
    found = sum('"verb":"create"' in line and f'"username":"{USER}"' in line for line in lines)
    if found < creates:
        raise RuntimeError(f"the audit log has {found} of {creates} creates")
