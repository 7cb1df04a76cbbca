"""The objects on which nodes.py compares the servers. Each kind has an object named after each of the two Nodes."""
import time

from servers import MERGE

NODES = "own", "foreign"
NAMESPACE = "nodes"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
STORAGE = "/apis/storage.k8s.io/v1"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
MIRROR = {"kubernetes.io/config.mirror": "a"}
CONTAINER = {"name": "a", "image": "a"}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": ""}
# For each volume source and projection: the fields that validation needs, if the schema does not give valid values.
SOURCES = {
    "azureDisk": {"diskURI": "https://a.invalid"},
    "clusterTrustBundle": {"name": "a"},
    "ephemeral": {"volumeClaimTemplate": {"spec": CLAIM}},
    "fc": {"wwids": ["a"]},
    "flocker": {"datasetName": "a"},
    "image": {"reference": "a"},
    "iscsi": {"iqn": "iqn.2001-04.a.b:c"},
    "nfs": {"path": "/a"},
    "podCertificate": {"signerName": "a.b/c", "keyType": "ED25519", "credentialBundlePath": "a"},
    "quobyte": {"registry": "a:1"},
    "scaleIO": {"volumeName": "a"},
    "storageos": {"volumeName": "a"},
}


def named(name, **fields):
    return {"metadata": {"name": name}, **fields}


def pod(name, **spec):
    """A pod that Shoal's controllers neither schedule nor evict."""
    fixed = {"containers": [CONTAINER], "schedulerName": "none", "tolerations": [{"operator": "Exists"}]}
    return named(name, spec={**fixed, "automountServiceAccountToken": False, **spec})


def sources(types, union, target):
    """Each member of Volume or VolumeProjection, with and without its optional Secret. References name `target`."""
    samples = {"string": target, "integer": 1, "array": ["a"], None: {"name": target}}
    for source, member in types[f"io.k8s.api.core.v1.{union}"]["properties"].items():
        if source == "name":
            continue
        schema = types[member["$ref"].rsplit("/", 1)[-1]]
        fields = schema["properties"]
        needed = [field for field in fields if field in ("name", "secretName", *schema.get("required", []))]
        value = {field: samples[fields[field].get("type")] for field in needed} | SOURCES.get(source, {})
        yield source, {source: value}
        for field in fields:
            if field.lower().endswith("secretref") and field not in value:
                yield f"{source}.{field}", {source: {**value, field: {"name": target}}}


def references(types, target):
    """Parts of a pod's spec, with a label: every volume source, and every other reference to an object `target`."""
    for label, source in sources(types, "Volume", target):
        yield label, {"volumes": [{"name": "a", **source}]}
    for label, source in sources(types, "VolumeProjection", target):
        yield f"projected.{label}", {"volumes": [{"name": "a", "projected": {"sources": [source]}}]}
    for field in "containers", "initContainers":
        container = {**CONTAINER, "name": "b"}
        for kind in "secret", "configMap":
            variable = {"name": "A", "valueFrom": {f"{kind}KeyRef": {"name": target, "key": "a"}}}
            yield f"{field}.env.{kind}", {field: [{**container, "env": [variable]}]}
            yield f"{field}.envFrom.{kind}", {field: [{**container, "envFrom": [{f"{kind}Ref": {"name": target}}]}]}
    yield "imagePullSecrets", {"imagePullSecrets": [{"name": target}]}
    for field in "resourceClaimName", "resourceClaimTemplateName":
        yield field, {"resourceClaims": [{"name": "a", field: target}]}


def objects_of(node, name):
    """One object of each kind for `node`, by collection. All have the name `name`."""
    volumes = [
        {"name": "a", "secret": {"secretName": name}},
        {"name": "b", "configMap": {"name": name}},
        {"name": "c", "persistentVolumeClaim": {"claimName": name}},
        {"name": "d", "csi": {"driver": "inline"}},
        {"name": "e", "projected": {"sources": [{"serviceAccountToken": {"path": "a", "audience": f"{name}-pod"}}]}},
    ]
    secrets = {f"{use}SecretRef": {"namespace": NAMESPACE, "name": f"{name}-{use.lower()}"}
               for use in ("nodeStage", "controllerPublish")}
    return {
        "/api/v1/nodes": named(name),
        LEASES: named(name),
        f"{STORAGE}/csinodes": named(name, spec={"drivers": []}),
        f"{STORAGE}/csidrivers": named(name, spec={"tokenRequests": [{"audience": f"{name}-volume"}]}),
        f"{CORE}/secrets": named(name),
        f"{CORE}/configmaps": named(name),
        f"{CORE}/serviceaccounts": named(name),
        "/api/v1/persistentvolumes": named(name, spec={
            "accessModes": CLAIM["accessModes"], "capacity": {"storage": "1Gi"},
            "claimRef": {"namespace": NAMESPACE, "name": name},
            "csi": {"driver": name, "volumeHandle": name, **secrets}}),
        f"{CORE}/persistentvolumeclaims": named(name, spec={**CLAIM, "volumeName": name}),
        "/apis/resource.k8s.io/v1/resourceslices": named(name, spec={
            "driver": "a.b", "nodeName": node, "pool": {"name": name, "resourceSliceCount": 1}}),
        f"/apis/resource.k8s.io/v1/namespaces/{NAMESPACE}/resourceclaims": named(name, spec={
            "devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "a"}}]}}),
        f"{CORE}/pods": pod(name, nodeName=node, serviceAccountName=name, automountServiceAccountToken=True,
                            volumes=volumes, resourceClaims=[{"name": "a", "resourceClaimName": name}]),
        f"{STORAGE}/volumeattachments": named(name, spec={
            "attacher": name, "nodeName": node, "source": {"persistentVolumeName": name}}),
    }


def create(server, collection, body):
    code, response = server.ask("POST", collection, body)
    # Shoal's controllers create some of the objects too.
    assert code in (201, 409), (collection, response)


def grant(server, user, rules):
    create(server, f"{RBAC}/clusterroles", named(user, rules=rules))
    binding = named(user, roleRef={"kind": "ClusterRole", "name": user}, subjects=[{"kind": "User", "name": user}])
    create(server, f"{RBAC}/clusterrolebindings", binding)
    rule = rules[-1]
    wait_for_access(server, user, verb=rule["verbs"][0], group=rule["apiGroups"][0], resource=rule["resources"][0])


def review(server, user, **attributes):
    """A SubjectAccessReview for a member of system:nodes. A denial has the code 403."""
    spec = {"user": user, "groups": ["system:nodes", "system:authenticated"], "resourceAttributes": attributes}
    code, response = server.ask("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
    assert code == 201, response
    return (200 if response["status"]["allowed"] else 403), {"message": response["status"].get("reason", "")}


def wait_for_access(server, user, **attributes):
    """Both servers authorize from caches, which lag behind a write."""
    deadline = time.monotonic() + 60
    while review(server, user, **attributes)[0] != 200:
        assert time.monotonic() < deadline, f"{user} did not get access to {attributes}"
        time.sleep(0.1)


def mirror_owner(server):
    uid = server.ask("GET", "/api/v1/nodes/own")[1]["metadata"]["uid"]
    return {"apiVersion": "v1", "kind": "Node", "name": "own", "uid": uid, "controller": True}


def install(server, types):
    create(server, "/api/v1/namespaces", named(NAMESPACE))
    create(server, f"{CORE}/serviceaccounts", named("default"))
    create(server, f"{CORE}/serviceaccounts", {
        "metadata": {"name": "enforcing", "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}},
        "secrets": [{"name": "own"}], "imagePullSecrets": [{"name": "own"}]})
    create(server, f"{STORAGE}/csidrivers", named("inline", spec={"tokenRequests": [{"audience": "inline"}]}))
    for node in NODES:
        for collection, body in objects_of(node, node).items():
            create(server, collection, body)
    protected = {"metadata": {"labels": {"node-restriction.kubernetes.io/set": "a"}},
                 "spec": {"taints": [{"key": "set", "effect": "NoSchedule"}]}}
    assert server.ask("PATCH", "/api/v1/nodes/own", protected, MERGE)[0] == 200
    for label, _ in references(types, "a"):
        name = target_of(label)
        create(server, f"{CORE}/pods", pod(name, nodeName="own", **dict(references(types, name))[label]))
    mirror = pod("mirror", nodeName="own", **dict(references(types, "mirror"))["persistentVolumeClaim"])
    mirror["metadata"].update(annotations=MIRROR, ownerReferences=[mirror_owner(server)])
    create(server, f"{CORE}/pods", mirror)
    create(server, f"{CORE}/pods", pod("enforcing", serviceAccountName="enforcing"))
    create(server, f"{CORE}/pods", pod("unbound", serviceAccountName="own", automountServiceAccountToken=True))
    create(server, f"{CORE}/pods", pod("tokenless", nodeName="own", serviceAccountName="own"))
    wait_for_access(server, "system:node:own", verb="get", resource="pods", namespace=NAMESPACE, name="tokenless")
    rule = {"verbs": ["request-serviceaccounts-token-audience"], "apiGroups": [""], "resources": ["granted"]}
    grant(server, "system:node:own", [rule])


def target_of(label):
    """The name of the pod that has only this reference, and of the object that it references."""
    return label.lower().replace(".", "-")
