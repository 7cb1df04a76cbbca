"""A client of the Kubernetes API. A start of kubectl would cost more than most operations of the test."""

import base64
import http.client
import json
import re
import ssl
from contextlib import closing

from checks import wait_for

VOLUMES = "/api/v1/persistentvolumes"
SNAPSHOT_GROUP = "snapshot.storage.k8s.io"


class Api:
    def __init__(self, address, kubeconfig):
        def field(name):
            return base64.b64decode(re.search(rf"{name}-data:\W+([\w+/=]+)", kubeconfig.read_text())[1]).decode()

        identity = kubeconfig.parent.with_name("admin.pem")
        identity.write_text(field("client-certificate") + "\n" + field("client-key"))
        self.address = address
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.load_verify_locations(cadata=field("certificate-authority"))
        self.context.load_cert_chain(identity)

    def request(self, method, path, body=None):
        """Returns the body, or None if the object of a GET or DELETE does not exist."""
        with closing(http.client.HTTPSConnection(self.address, 6443, context=self.context, timeout=30)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            content = response.read()
        if response.status == 404 and method != "POST":
            return None
        if response.status >= 300:
            raise OSError(f"{method} {path} returned {response.status}: {content.decode()}")
        return content

    def get(self, path):
        return json.loads(self.request("GET", path) or "{}")

    def create(self, collection, body):
        wait_for(f"a creation in {collection}", lambda: self.request("POST", collection, body))

    def wait_until_gone(self, path):
        wait_for(f"the deletion of {path}", lambda: not self.get(path))

    def create_namespace(self, name):
        self.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})

    def create_claim(self, namespace, name, node, is_image, source=None):
        """Selects the node as the scheduler would, and returns the name of the PersistentVolume."""
        metadata = {"name": name, "annotations": {"volume.kubernetes.io/selected-node": node}}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "volumeMode": "Block" if is_image else "Filesystem",
            "resources": {"requests": {"storage": "1Mi" if is_image else "16Mi"}},
            **({"dataSource": source} if source else {}),
        }
        body = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
        self.create(claims(namespace), body)
        return self.wait_until_bound(namespace, name)

    def wait_until_bound(self, namespace, name="data"):
        path = f"{claims(namespace)}/{name}"
        wait_for(f"{path} to be Bound", lambda: self.get(path).get("status", {}).get("phase") == "Bound")
        return self.get(path)["spec"]["volumeName"]

    def delete_claim(self, namespace, volume, name="data"):
        self.request("DELETE", f"{claims(namespace)}/{name}")
        self.wait_for_release(namespace, volume, name)

    def wait_for_release(self, namespace, volume, name="data"):
        self.wait_until_gone(f"{claims(namespace)}/{name}")
        self.wait_until_gone(f"{VOLUMES}/{volume}")

    def history(self, namespace):
        path = f"/shoal/v1/undo/history?resource=persistentvolumeclaims&namespace={namespace}&name=data"
        return self.get(path)["items"]

    def last_deletion(self, namespace):
        return next(item["revision"] for item in self.history(namespace) if item["verb"] == "delete")

    def node_of(self, volume):
        return self.get(f"{VOLUMES}/{volume}")["spec"]["csi"]["volumeAttributes"]["node"]


def claims(namespace):
    return f"/api/v1/namespaces/{namespace}/persistentvolumeclaims"


def snapshots(namespace):
    return f"/apis/{SNAPSHOT_GROUP}/v1/namespaces/{namespace}/volumesnapshots"
