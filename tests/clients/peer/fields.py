"""Every field of every kind, set to usual and unusual values in a valid object: created, changed and written as status, as dry runs.

Prints each different answer once, and how many requests got the same verdict and the same answer. KINDS chooses kinds.
Fails if a verdict differs that verdicts.yaml does not list, or if a listed one no longer differs.
"""
import collections, copy, os, re, sys, time

import yaml

from servers import MERGE, both, difference, leaves

HERE = os.path.dirname(os.path.abspath(__file__))
VALID = yaml.safe_load(open(f"{HERE}/../../../src/kube/validate/tests/valid.yaml"))
SAMPLES = {
    "string": ["", "a", "A b/../_!", "a" * 300], "integer": [-1, 0, 1, 100_001], "number": [1], "boolean": [True, False], "byte": ["YQ=="],
    "Quantity": ["-1", "0", "1500m"], "IntOrString": [-1, 0, 1, "a", "150%"], "Time": ["2020-01-01T00:00:00Z"],
    "MicroTime": ["2020-01-01T00:00:00.000000Z"], "RawExtension": [{"a": "b"}],
}
# Types that are walked in one kind only, or in none.
WALKED_IN = {"PodSpec": "Pod", "JobSpec": "Job", "ObjectMeta": "ConfigMap", "ResourceClaimSpec": "ResourceClaim",
             "PersistentVolumeSpec": "PersistentVolume", "PersistentVolumeClaimSpec": "PersistentVolumeClaim",
             "EphemeralContainer": None, "JSONSchemaProps": None, "ManagedFieldsEntry": None}
# Valid values where the schema does not tell one: with an invalid neighbour, no field could change a verdict.
PLAUSIBLE = {
    "AzureDiskVolumeSource": {"diskURI": "https://a"}, "CELDeviceSelector": {"expression": "true"}, "Condition": {"status": "True"},
    "Container": {"image": "b"}, "ConfigMapKeySelector": {"name": "b"}, "ConfigMapProjection": {"name": "b"},
    "ConfigMapVolumeSource": {"name": "b"}, "CustomResourceColumnDefinition": {"type": "string", "jsonPath": ".a"},
    "CustomResourceSubresourceScale": {"specReplicasPath": ".spec.a", "statusReplicasPath": ".status.a"},
    "DeviceRequestAllocationResult": {"request": "a"}, "EndpointAddress": {"ip": "10.0.0.1"},
    "EndpointSubset": {"addresses": [{"ip": "10.0.0.1"}]}, "HostAlias": {"ip": "10.0.0.1"}, "IPBlock": {"cidr": "10.0.0.0/8"},
    "ISCSIVolumeSource": {"iqn": "iqn.2001-04.a.b:c"}, "ISCSIPersistentVolumeSource": {"iqn": "iqn.2001-04.a.b:c"},
    "LabelSelectorRequirement": {"operator": "Exists"}, "LimitRangeItem": {"type": "Container"}, "MatchCondition": {"expression": "true"},
    "NFSVolumeSource": {"path": "/a"}, "QuobyteVolumeSource": {"registry": "a:1"}, "SecretKeySelector": {"name": "b"},
    "SecretProjection": {"name": "b"}, "SecretVolumeSource": {"secretName": "b"}, "Toleration": {"key": "b"},
    "TypedLocalObjectReference": {"kind": "PersistentVolumeClaim"}, "TypedObjectReference": {"kind": "PersistentVolumeClaim"},
    "Variable": {"expression": "true"}, "AuditAnnotation": {"valueExpression": "'a'"}, "PodIP": {"ip": "10.0.0.1"},
    "Probe": {"exec": {"command": ["a"]}}, "HTTPIngressPath": {"path": "/", "backend": {"service": {"name": "a", "port": {"number": 1}}}},
    "MetricTarget": {"type": "AverageValue", "averageValue": "1"}, "HPAScalingPolicy": {"type": "Pods"},
}
# A field of the valid object, and the fields or types that exclude it.
REPLACED = {"hostPath": "VolumeSource'", "exec": "Action'", "exactly": "DeviceSubRequest", "url": "ServiceReference", "devices": "CounterSet"}
# What 1.36 words differently from older servers.
REWORDED = [("a qualified name must", "a valid label key must"), (r"(must be no more than \d+) characters", r"\1 bytes")]
# No kube-controller-manager runs beside the kube-apiserver. These patches, by subresource, bring the stored object on both
# servers to a state that the controllers of 1.36 leave unchanged (deployment, servicecidrs and nodelifecycle in pkg/controller).
RECONCILED = {
    # As by the controller. Otherwise the generation would depend on which of the two writes is first.
    "Deployment": [("/status", {"metadata": {"annotations": {"deployment.kubernetes.io/revision": "1"}}})],
    "ServiceCIDR": [("", {"metadata": {"finalizers": ["networking.k8s.io/service-cidr-finalizer"]}})],
    "Node": [("/status", {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}), ("", {"spec": {"taints": None}})],
}
# What each server chooses itself.
CHOSEN = re.compile(r"\.metadata\.(uid|resourceVersion|creationTimestamp|managedFields)|kube-api-access|controller-uid|clusterIP|[nN]odePort="
                    r"|Time=|\.spec\.(username|uid|extra)|=\{\}$")


def variants(schema, value, kind):
    """Values that differ from `value` in one place, each with the path to it."""
    name = schema.get("$ref", "").rsplit(".", 1)[-1]
    if WALKED_IN.get(name, kind) != kind:
        return
    schema = TYPES[schema["$ref"].rsplit("/", 1)[-1]] if name else schema
    samples = SAMPLES.get(name) or SAMPLES.get(schema.get("format")) or SAMPLES.get(schema.get("type"))
    if samples:
        yield from ((f"={str(one)[:12]}", one) for one in samples + schema.get("enum", []))
    elif "items" in schema:
        first = value[0] if value else plausible(schema["items"])
        yield from ((f"[0]{path}", [one]) for path, one in variants(schema["items"], first, kind))
        yield " twice", [first, first]
    elif "additionalProperties" in schema:
        for key in ("cpu", "A b"):
            yield from ((f"[{key}]{path}", {**(value or {}), key: one}) for path, one in variants(schema["additionalProperties"], None, kind))
    else:
        yield "={}", {}
        value = value or {**plausible(schema), **PLAUSIBLE.get(name, {})}
        for field, inner in schema.get("properties", {}).items():
            others = {key: one for key, one in value.items() if key not in REPLACED or REPLACED[key] not in str(inner)}
            yield from ((f".{field}{path}", {**others, field: one}) for path, one in variants(inner, value.get(field), kind))


def plausible(schema):
    """A value with all that its schema requires."""
    if "$ref" in schema:
        name = schema["$ref"].rsplit(".", 1)[-1]
        if name in SAMPLES:
            return SAMPLES[name][:3][-1]
        return {**plausible(TYPES[schema["$ref"].rsplit("/", 1)[-1]]), **PLAUSIBLE.get(name, {})}
    if "items" in schema:
        return [plausible(schema["items"])]
    if schema.get("type") == "object":
        return {field: plausible(schema["properties"][field]) for field in schema.get("required", [])}
    return schema.get("enum", [{"string": "b", "boolean": True}.get(schema.get("type"), 1)])[0]


def told(code, body, with_status):
    if code < 300:
        return [line for line in leaves({**body, "status": body.get("status") if with_status else None}) if not CHOSEN.search(line)]
    causes = [f"{cause.get('field')}: {cause['message'].splitlines()[0]}" for cause in body.get("details", {}).get("causes", [])]
    if MINOR < 36:
        for old, new in REWORDED:
            causes = [re.sub(old, new, cause) for cause in causes]
    # Kubernetes prints structures as its own internal types.
    return [re.sub(r'(value: )(null|[\[{].*[\]}])(: |$)', r"\1_\3", cause) for cause in causes] or [f"{code} {body['message']}"]


def compare(what, *request, with_status=True):
    """Whether Kubernetes accepts the request."""
    answers = [server.ask(*request) for server in SERVERS]
    ours, theirs = (code < 300 for code, _ in answers)
    found = difference(*(told(*answer, with_status) if ours == theirs or answer[0] >= 300 else [] for answer in answers))
    COUNTS.update(requests=1, verdicts=int(ours == theirs), answers=int(not found))
    if ours != theirs:
        DIFFERENT.add(("accepts" if ours else "rejects", what))
    news = [line for line in found if (ours, theirs, line) not in SEEN]
    SEEN.update((ours, theirs, line) for line in news)
    if news:
        print([["causes", "REFUSED"], ["ACCEPTED", "stored"]][ours][theirs], what, *(f"\n  {line}" for line in news), flush=True)
    return theirs


def wait_until_established(server, path):
    """The kind of a CustomResourceDefinition is immutable only from then on."""
    deadline = time.monotonic() + 60
    while not any(condition["type"] == "Established" and condition["status"] == "True"
                  for condition in server.ask("GET", path)[1]["status"].get("conditions") or []):
        assert time.monotonic() < deadline, f"{path} is not established"
        time.sleep(0.05)


def compare_kind(collection, schema, group, version, kind):
    base = {"apiVersion": f"{group}/{version}".lstrip("/"), "kind": kind, **copy.deepcopy(VALID[kind])}
    one = f"{collection}/{base.setdefault('metadata', {}).setdefault('name', 'a')}"
    changes = [(path, body) for path, body in variants(schema, base, kind) if not re.match(r"=|\.(apiVersion|kind)=", path)]
    changes += [(f".metadata.{field}={one}", {**base, "metadata": {**base["metadata"], field: one}})
                for field, one in (("finalizers", ["a"]), ("name", "a.b"), ("name", "A:b"), ("name", "1"))]
    accepted = [(path, body) for path, body in changes
                if not path.startswith(".status") and compare(f"create {kind}{path}", "POST", f"{collection}?dryRun=All", body)]
    for server in SERVERS:
        server.ask("POST", collection, base)
        if kind == "CustomResourceDefinition":
            wait_until_established(server, one)
        for subresource, patch in RECONCILED.get(kind, []):
            code, answer = server.ask("PATCH", one + subresource, patch, MERGE)
            assert code == 200, answer
    for path, body in (one for one in accepted if not one[0].startswith(".metadata.name=")):
        compare(f"change {kind}{path}", "PATCH", f"{one}?dryRun=All", body, MERGE, with_status=False)
    for path, body in changes:
        if path.startswith(".status"):
            patch = [{"op": "add", "path": "/status", "value": body["status"]}]
            compare(f"status {kind}{path}", "PATCH", f"{one}/status?dryRun=All", patch, "application/json-patch+json")
    for server in SERVERS:
        server.ask("DELETE", f"{one}?gracePeriodSeconds=0")
        server.ask("PATCH", one, {"metadata": {"finalizers": None}}, MERGE)


def check_verdicts(kinds: list[str]) -> bool:
    """Whether the verdicts that differ are exactly those that verdicts.yaml lists for these kinds. Prints the others."""
    entries = yaml.safe_load(open(f"{HERE}/verdicts.yaml"))
    assert all(entry["reason"].strip() for entry in entries), "every entry of verdicts.yaml needs a reason"
    listed = {(entry["shoal"], what) for entry in entries for what in entry["requests"] if re.split("[ .]", what)[1] in kinds}
    for verdict, what in sorted(DIFFERENT - listed):
        print(f"not in verdicts.yaml: only Shoal {verdict}: {what}")
    for verdict, what in sorted(listed - DIFFERENT):
        print(f"remove from verdicts.yaml: only Shoal {verdict}: {what}")
    return listed == DIFFERENT


SERVERS, SEEN, DIFFERENT, COUNTS = both(), set(), set(), collections.Counter()
KINDS = os.environ.get("KINDS", "").split() or list(VALID)
DOCUMENT = SERVERS[1].ask("GET", "/openapi/v2")[1]
TYPES = DOCUMENT["definitions"]
MINOR = int(SERVERS[1].ask("GET", "/version")[1]["minor"].rstrip("+"))
# No controller runs beside the kube-apiserver, and no scheduler may take the pod.
SERVERS[1].ask("POST", "/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "default"}})
VALID["Pod"]["spec"].update(schedulerName="none", automountServiceAccountToken=False)
# What depends on a cluster's configuration and controllers is given: default classes and tolerations, who manages a job.
VALID["Pod"]["spec"]["tolerations"] = [{"operator": "Exists"}]
VALID["PersistentVolumeClaim"]["spec"]["storageClassName"] = VALID["Ingress"]["spec"]["ingressClassName"] = "none"
VALID["Job"] = {"spec": {**VALID["Job"]["spec"], "managedBy": "a.b/c"}}
for path, item in DOCUMENT["paths"].items():
    kind = item.get("post", {}).get("x-kubernetes-group-version-kind", {})
    if "get" in item and "{name}" not in path and "/v1alpha1/" not in path and kind.get("kind") in KINDS:
        compare_kind(path.replace("{namespace}", "default"), item["post"]["responses"]["201"]["schema"], **kind)
as_listed = check_verdicts(KINDS)
print("{requests} requests: {verdicts} with the same verdict, {answers} with the same answer".format_map(COUNTS))
sys.exit(not COUNTS or not as_listed or COUNTS["requests"] - COUNTS["answers"] > int(os.environ.get("KNOWN_ANSWERS", 0)))
