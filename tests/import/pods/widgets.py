"""An operator. Each Widget owns a Secret with a random password, and a Deployment that the operator keeps at one replica.

It also owns a pod with a volume, as with CloudNativePG. The webhook rejects objects with the label `invalid`.
"""

import json
import os
import secrets
import signal
import ssl
import sys
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
API = f"https://{os.environ['KUBERNETES_SERVICE_HOST']}:{os.environ['KUBERNETES_SERVICE_PORT']}"
TRUST = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        is_allowed = "invalid" not in request["object"]["metadata"].get("labels", {})
        review["response"] = {"uid": request["uid"], "allowed": is_allowed, "status": {"message": "checked by the operator"}}
        content = json.dumps(review).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


def call(path: str, body: dict | None = None) -> dict:
    """Gets the path, or applies the body to it."""
    headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}", "Content-Type": "application/apply-patch+yaml"}
    request = urllib.request.Request(API + path, headers=headers)
    if body:
        request = urllib.request.Request(f"{API}{path}?fieldManager=widgets&force=true", json.dumps(body).encode(), headers, method="PATCH")
    with urllib.request.urlopen(request, context=TRUST, timeout=5) as response:
        return json.load(response)


def reconcile(widget: dict) -> None:
    name = widget["metadata"]["name"]
    owner = {"apiVersion": "example.test/v1", "kind": "Widget", "name": name, "uid": widget["metadata"]["uid"], "controller": True}
    metadata = {"name": name, "ownerReferences": [owner]}
    path = "/api/v1/namespaces/widgets/secrets"
    if not call(f"{path}?fieldSelector=metadata.name={name}")["items"]:
        call(f"{path}/{name}", {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"password": secrets.token_hex(8)}})
    path = "/apis/apps/v1/namespaces/widgets/deployments"
    if [item["spec"]["replicas"] for item in call(f"{path}?fieldSelector=metadata.name={name}")["items"]] != [1]:
        labels = {"widget": name}
        spec = {"replicas": 1, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": widget["spec"]}}
        call(f"{path}/{name}", {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec})
    path = "/api/v1/namespaces/widgets/pods"
    if not call(f"{path}?fieldSelector=metadata.name={name}")["items"]:
        script = "trap 'echo stopped >>/data/journal; exit' TERM; echo started >>/data/journal; sleep 86400 & wait"
        container = {"command": ["sh", "-c", script], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
        volume = {"name": "data", "persistentVolumeClaim": {"claimName": "journal"}}
        spec = {"containers": [widget["spec"]["containers"][0] | container], "volumes": [volume]}
        call(f"{path}/{name}", {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/app/tls.crt", "/app/tls.key")
server = ThreadingHTTPServer(("", 8000), Webhook)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
threading.Thread(target=server.serve_forever, daemon=True).start()
while True:
    try:
        for item in call("/apis/example.test/v1/namespaces/widgets/widgets")["items"]:
            reconcile(item)
    except OSError as error:
        print(error, flush=True)
    time.sleep(1)
