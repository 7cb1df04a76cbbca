"""The node authorizer and NodeRestriction, on access reviews and dry runs of the node `own`.

Also compares enforce-mountable-secrets. Constrained impersonation is not compared, because 1.34 does not have it.
Fails if a verdict differs that node-verdicts.yaml does not list, or if a pattern there matches no difference.
"""
import collections
import copy
import functools
import re
import sys
from itertools import product
from pathlib import Path

import node_fixtures as fixtures
import yaml
from node_fixtures import CORE, NAMESPACE, NODES, named, pod
from servers import MERGE, both

NODE = "system:node:own"
VERBS = "get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"
TIME = "2020-01-01T00:00:00Z"
METADATA = {
    "labels": {"a": "b"}, "annotations": {"a": "b"}, "finalizers": ["a.b/c"], "generateName": "a",
    "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "a"}], "deletionTimestamp": TIME,
}
CONDITIONS = [{"type": "A", "status": "True", "lastTransitionTime": TIME}]
CHANGES = {
    "nodes": {
        "spec": {"taints": [{"key": "a", "effect": "NoSchedule"}], "unschedulable": True, "providerID": "a",
                 "configSource": {"configMap": {"namespace": "a", "name": "a", "kubeletConfigKey": "a"}}},
        "status": {"conditions": CONDITIONS, "addresses": [{"type": "ExternalIP", "address": "192.0.2.1"}],
                   "capacity": {"cpu": "1"}, "volumesInUse": ["a"],
                   "volumesAttached": [{"name": "a", "devicePath": "a"}]},
    },
    "pods": {
        "spec": {"activeDeadlineSeconds": 1, "nodeName": "new", "serviceAccountName": "default"},
        "status": {"conditions": CONDITIONS, "phase": "Failed", "podIP": "192.0.2.1", "qosClass": "Guaranteed",
                   "nominatedNodeName": "foreign", "resourceClaimStatuses": [{"name": "a", "resourceClaimName": "b"}],
                   "extendedResourceClaimStatus": {"resourceClaimName": "b", "requestMappings": [
                       {"containerName": "a", "resourceName": "a.b/c", "requestName": "a"}]}},
    },
    "persistentvolumeclaims": {
        "spec": {"volumeName": "a"},
        "status": {"conditions": CONDITIONS, "phase": "Lost", "accessModes": ["ReadWriteMany"],
                   "capacity": {"storage": "2Gi"}, "allocatedResources": {"storage": "2Gi"},
                   "allocatedResourceStatuses": {"storage": "NodeResizePending"},
                   "currentVolumeAttributesClassName": "a", "modifyVolumeStatus": {"status": "Pending"}},
    },
    "persistentvolumes": {"spec": {"claimRef": None}, "status": {"phase": "Failed"}},
    "volumeattachments": {"status": {"attached": True}},
    "leases": {"spec": {"holderIdentity": "a"}},
    "csinodes": {"spec": {"drivers": [{"name": "a.b", "nodeID": "a"}]}},
    "resourceslices": {"spec": {"nodeName": "new", "devices": [{"name": "a"}]}},
}


def compare(what, send, *arguments, **options):
    """Calls `send` for each server, and records the verdicts."""
    responses = [send(server, *arguments, **options) for server in SERVERS]
    # Kubernetes rejects an ephemeral container's unlisted Secret with 500.
    if any(code >= 500 and "does not reference that secret" not in body["message"] for code, body in responses):
        FAILURES.append(f"server error: {what}: {responses}")
    ours, theirs = (code < 300 for code, _ in responses)
    COUNTS[what.split()[0]][ours, theirs] += 1
    if ours != theirs:
        code, refusal = responses[ours]
        DIFFERENT["accepts" if ours else "rejects", what] = f"{code} {refusal['message']!r:.200}"


def with_headers(server, headers):
    client = copy.copy(server)
    client.headers = {**server.headers, **headers}
    return client


def contains(value, patch):
    if isinstance(patch, dict):
        return all(contains((value or {}).get(field), part) for field, part in patch.items())
    if isinstance(patch, list):
        return all(any(contains(item, part) for item in value or []) for part in patch)
    return value == patch


def dry_run(server, method, path, body=None, user=NODE):
    """A write of a node, or of the administrator if `user` is None. A discarded patch counts as rejected."""
    headers = {"Impersonate-User": user, "Impersonate-Group": "system:nodes"} if user else {}
    media = MERGE if method == "PATCH" else "application/json"
    # Shoal can close the connection after it has rejected a request without reading the body. The next one then fails.
    for _ in range(3):
        code, response = with_headers(server, headers).ask(method, f"{path}?dryRun=All", body, media)
        if "kind" in response:
            break
    if method == "PATCH" and code == 200 and not contains(response, body):
        return 304, {"message": "the change is discarded"}
    return code, response


@functools.cache
def uid_of(server, path):
    return server.ask("GET", path)[1]["metadata"]["uid"]


def discover(server):
    versions = [one["groupVersion"] for group in server.ask("GET", "/apis")[1]["groups"] for one in group["versions"]]
    for version in "v1", *versions:
        for resource in server.ask("GET", "/api/v1" if version == "v1" else f"/apis/{version}")[1]["resources"]:
            yield version.rpartition("/")[0], resource["name"], resource["namespaced"]


def compare_access():
    """Every resource and subresource of either server, with every verb."""
    resources = sorted({resource for server in SERVERS for resource in discover(server)})
    for (group, path, is_namespaced), verb in product(resources, VERBS):
        resource, _, subresource = path.partition("/")
        namespace = "kube-node-lease" if resource == "leases" else NAMESPACE if is_namespaced else ""
        common = {"verb": verb, "group": group, "resource": resource, "subresource": subresource}
        targets = {name or "all": {"namespace": namespace, "name": name} for name in (*NODES, "")}
        if is_namespaced:
            targets["other-namespace"] = {"namespace": "default", "name": "own"}
        if verb in ("list", "watch", "deletecollection") and not subresource:
            for operator, node in ("In", "own"), ("In", "foreign"), ("NotIn", "own"):
                requirement = {"key": "spec.nodeName", "operator": operator, "values": [node]}
                targets[f"node{operator}={node}"] = {"fieldSelector": {"requirements": [requirement]}}
        for label, target in targets.items():
            compare(f"access {verb} {group or 'core'}/{path} {label}", fixtures.review, NODE, **common, **target)


def compare_references():
    """The access that each kind of reference in a pod or in a PersistentVolume gives."""
    names = [fixtures.target_of(label) for label, _ in fixtures.references(TYPES, "a")]
    names += ["ephemeral-a", "mirror", "own-nodestage", "own-controllerpublish", "foreign-nodestage"]
    actions = [{"verb": "get", "resource": "secrets"}, {"verb": "get", "resource": "configmaps"},
               {"verb": "get", "resource": "resourceclaims", "group": "resource.k8s.io"},
               {"verb": "patch", "resource": "persistentvolumeclaims", "subresource": "status"}]
    for action, name in product(actions, names):
        what = f"reference {action['resource']} {name}"
        compare(what, fixtures.review, NODE, namespace=NAMESPACE, name=name, **action)


def compare_writes():
    for node in NODES:
        for collection, body in fixtures.objects_of(node, "new").items():
            resource = collection.rsplit("/", 1)[-1]
            for user in "own", "new":
                compare(f"create {resource} for {node} as {user}", dry_run, "POST", collection, body,
                        f"system:node:{user}")
            compare(f"delete {resource} {node}", dry_run, "DELETE", f"{collection}/{node}")
            parts = {"metadata": METADATA, **CHANGES.get(resource, {})}
            for subresource, part in product(["", "/status"] if "status" in parts else [""], parts):
                for field, value in parts[part].items():
                    compare(f"patch {resource}{subresource} {node} {part}.{field}", dry_run, "PATCH",
                            f"{collection}/{node}{subresource}", {part: {field: value}})
    for name in *NODES, "unbound", "mirror":
        eviction = named(name, apiVersion="policy/v1", kind="Eviction")
        compare(f"evict {name}", dry_run, "POST", f"{CORE}/pods/{name}/eviction", eviction)
    for part, fields in {"metadata": METADATA, **CHANGES["nodes"]}.items():
        for field, value in fields.items():
            body = named("new")
            body.setdefault(part, {})[field] = value
            compare(f"create nodes {part}.{field}", dry_run, "POST", "/api/v1/nodes", body, "system:node:new")
    compare("patch nodes own without taints", dry_run, "PATCH", "/api/v1/nodes/own", {"spec": {"taints": None}})
    for user in "system:node:", "own":
        compare(f"create nodes as {user}", dry_run, "POST", "/api/v1/nodes", named("new"), user)


def compare_labels():
    prefixes = ["", "x", "a.", "beta.", "node.", "a.node.", "xnode.", "kubelet.", "node-role.", "node-restriction.",
                "a.node-restriction.", "topology.", "failure-domain.beta."]
    names = "a", "hostname", "os", "arch", "zone", "region", "instance-type"
    keys = [f"{prefix}kubernetes.io/{name}" for prefix, name in product(prefixes, names)]
    keys += [f"{prefix}k8s.io/a" for prefix in prefixes] + ["kubernetes.io", "shoal.dev/ingress"]
    for key, value in (dict.fromkeys(keys, "true") | {"node-restriction.kubernetes.io/set": None}).items():
        for subresource in "", "/status":
            patch = {"metadata": {"labels": {key: value}}}
            compare(f"label nodes{subresource} {key}", dry_run, "PATCH", f"/api/v1/nodes/own{subresource}", patch)
        body = {"metadata": {"name": "new", "labels": {key: "true"}}}
        compare(f"label new {key}", dry_run, "POST", "/api/v1/nodes", body, "system:node:new")


def create_mirror_pod(server, spec, owners=({},), annotations=fixtures.MIRROR):
    owner = fixtures.mirror_owner(server)
    body = pod("new", **{"nodeName": "own", **spec})
    body["metadata"].update(annotations=annotations, ownerReferences=[owner | change for change in owners])
    return dry_run(server, "POST", f"{CORE}/pods", body)


def compare_mirror_pods():
    for label, spec in fixtures.references(TYPES, "foreign"):
        compare(f"mirror {label}", create_mirror_pod, spec)
    for field, value in product(("nodeName", "serviceAccountName", "serviceAccount"), (*NODES, "")):
        compare(f"mirror {field}={value}", create_mirror_pod, {field: value})
    changes = {"apiVersion": "a/v1", "kind": "Pod", "name": "foreign", "uid": "a", "controller": False,
               "blockOwnerDeletion": True}
    for field, value in changes.items():
        compare(f"mirror owner.{field}", create_mirror_pod, {}, [{field: value}])
    compare("mirror without owner", create_mirror_pod, {}, [])
    compare("mirror with two owners", create_mirror_pod, {}, [{}, changes])
    compare("mirror without annotation", create_mirror_pod, {}, annotations={})


def request_token(server, account, audiences, kind=None, name=None, **changes):
    spec = {"audiences": audiences}
    if kind:
        uid = uid_of(server, f"{'/api/v1' if kind == 'Node' else CORE}/{kind.lower()}s/{name}")
        spec["boundObjectRef"] = {"apiVersion": "v1", "kind": kind, "name": name, "uid": uid, **changes}
    return dry_run(server, "POST", f"{CORE}/serviceaccounts/{account}/token", {"spec": spec})


def compare_tokens():
    single = "own-pod", "own-volume", "foreign-pod", "foreign-volume", "inline", "granted", "unused"
    lists = [[], ["own-pod", "inline"], ["own-pod", "own-pod"], *([audience] for audience in single)]
    bindings = [(), ("Node", "own"), ("Secret", "own"), *product(["Pod"], (*NODES, "tokenless", "unbound", "mirror"))]
    for account, binding, audiences in product((*NODES, "default"), bindings, lists):
        what = f"token {account} bound={'/'.join(binding)} audiences={','.join(audiences)}"
        compare(what, request_token, account, audiences, *binding)
    for field, value in product(("uid", "apiVersion"), ("", "a/v1")):
        compare(f"token own {field}={value}", request_token, "own", [], "Pod", "own", **{field: value})


def compare_mountable_secrets():
    for secret in NODES:
        for label, spec in fixtures.references(TYPES, secret):
            body = pod("new", serviceAccountName="enforcing", **spec)
            compare(f"mountable {secret} {label}", dry_run, "POST", f"{CORE}/pods", body, None)
            if "containers" in spec:
                patch = {"spec": {"ephemeralContainers": spec["containers"]}}
                path = f"{CORE}/pods/enforcing/ephemeralcontainers"
                compare(f"mountable {secret} ephemeral {label}", dry_run, "PATCH", path, patch, None)


def find_failures():
    """Prints how many differences each entry of node-verdicts.yaml covers, and yields the failures."""
    unlisted = dict(DIFFERENT)
    for entry in yaml.safe_load(Path(__file__).with_name("node-verdicts.yaml").read_text()):
        assert entry["reason"].strip(), "every entry of node-verdicts.yaml needs a reason"
        for pattern in entry["requests"]:
            found = [key for key in unlisted if key[0] == entry["shoal"] and re.fullmatch(pattern, key[1])]
            print(f"listed: only Shoal {entry['shoal']} {len(found)}: {pattern}")
            if not found:
                yield f"remove from node-verdicts.yaml: {pattern}"
            for key in found:
                del unlisted[key]
    for (verdict, what), refusal in sorted(unlisted.items()):
        yield f"not in node-verdicts.yaml: only Shoal {verdict}: {what}: {refusal}"
    # With a broken fixture, both servers would reject every request and so agree.
    for family, counts in COUNTS.items():
        print(f"{family}: both accept {counts[True, True]} and reject {counts[False, False]} of {counts.total()}")
        if not counts[True, True] or not counts[False, False]:
            yield f"{family}: the servers must agree on at least one accepted and one rejected request"


SERVERS = both()
DIFFERENT = {}
FAILURES = []
COUNTS = collections.defaultdict(collections.Counter)
TYPES = SERVERS[1].ask("GET", "/openapi/v2")[1]["definitions"]
for one_server in SERVERS:
    fixtures.install(one_server, TYPES)
compare_access()
compare_references()
compare_writes()
compare_labels()
compare_mirror_pods()
compare_tokens()
compare_mountable_secrets()
FAILURES.extend(find_failures())
TOTAL = sum(COUNTS.values(), collections.Counter())
print(*FAILURES, f"{TOTAL.total()} requests: only Shoal accepts {TOTAL[True, False]} and rejects {TOTAL[False, True]}; "
      f"{len(FAILURES)} failures", sep="\n")
sys.exit(bool(FAILURES))
