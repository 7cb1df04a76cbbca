"""Random histories of applies and patches by several managers: objects, managed fields and conflicts must be Kubernetes'."""
import os, random, sys, time

from servers import APPLY, MERGE, both, difference, leaves

HISTORIES, STEPS = int(os.environ.get("HISTORIES", 100)), 8
TEXT = {"type": "string"}


def record(**fields):
    return {"type": "object", "properties": fields}


PAIR = record(a=TEXT, b=TEXT)
SCHEMA = record(spec=record(
    pair=PAIR,
    defaulted=record(a=TEXT, b={**TEXT, "default": "b"}),
    atomic={**PAIR, "x-kubernetes-map-type": "atomic"},
    map={"type": "object", "additionalProperties": PAIR},
    free={"type": "object", "x-kubernetes-preserve-unknown-fields": True},
    plain={"type": "array", "items": TEXT},
    set={"type": "array", "items": TEXT, "x-kubernetes-list-type": "set"},
    keyed={"type": "array", "items": {**record(name=TEXT, a=TEXT, b=TEXT), "required": ["name"]},
           "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
))
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "things.example.com"},
    "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}, "versions": [
        {"name": name, "served": True, "storage": name == "v1", "schema": {"openAPIV3Schema": SCHEMA}} for name in ("v1", "v2")]},
}


def some(**fields):
    return {name: value for name, value in fields.items() if random.random() < 0.5}


def names(least=0):
    return random.sample("wxyz", random.randint(least, 3))


def pair():
    return some(a=random.choice("112"), b=random.choice("112"))


def thing():
    spec = some(pair=pair(), defaulted=pair(), atomic=pair(), map={name: pair() for name in names()}, plain=names(), set=names(),
                free=some(x=pair(), y=names()), keyed=[{"name": name, **pair()} for name in names()])
    return f"/apis/example.com/{random.choice(['v1', 'v1', 'v2'])}", "things", {"kind": "Thing", "spec": spec}


def template():
    def container(name):
        return {"name": name, "image": random.choice(["i:1", "i:1", "i:2"]), **some(
            args=names(1), env=[{"name": name, "value": random.choice("12")} for name in names()],
            ports=[{"containerPort": ord(name)} for name in names()], resources=some(limits={"cpu": random.choice("12")}),
            livenessProbe={"httpGet": {"port": 80}, **some(periodSeconds=3)})}
    spec = {"containers": [container(name) for name in names(1)], **some(
        nodeSelector=pair(), securityContext=some(runAsUser=1), volumes=[{"name": name, "configMap": {"name": "c"}} for name in names()])}
    return "/api/v1", "podtemplates", {"kind": "PodTemplate", "template": {"spec": spec}}


def told(code, body):
    if code >= 300:
        return [str(code)] + [f"{cause.get('field')}: {cause['message']}" for cause in body.get("details", {}).get("causes", [])]
    metadata = body.pop("metadata")
    managers = {"{manager} {operation} {apiVersion}".format(**one): one["fieldsV1"] for one in metadata.get("managedFields", [])}
    lines = leaves({"object": body, "labels": metadata.get("labels") or None, "managers": managers or None})
    return [line for line in lines if line != ".object.template.metadata={}"]


def holds(servers, make, seed):
    random.seed(seed)
    name, steps = f"h{seed}-{os.getpid()}", []
    for step in range(STEPS):
        root, plural, body = make()
        body.update(apiVersion=root.split("/", 2)[2], metadata={"name": name, **some(labels=pair())})
        collection, manager = f"{root}/namespaces/default/{plural}", random.choice("mmn")
        if random.random() < 0.75:
            request = "PATCH", f"{collection}/{name}?fieldManager={manager}&force={random.choice(['true', 'false'])}", body, APPLY
        else:
            request = ("PATCH", f"{collection}/{name}", body, MERGE) if step else ("POST", collection, body)
        steps.append(request)
        found = difference(*(told(*server.ask(*request)) for server in servers))
        if found:
            print(f"\n{make.__name__}, seed {seed}", *steps, *found, sep="\n")
            return False
    return True


servers = both()
for server in servers:
    server.ask("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", DEFINITION)
    assert any(server.ask("GET", "/apis/example.com/v2/things")[0] == 200 or time.sleep(0.2) for _ in range(300))
results = [holds(servers, make, seed) for make in (thing, template) for seed in range(HISTORIES)]
print(f"{sum(results)} of {len(results)} histories are the same")
sys.exit(not all(results))
