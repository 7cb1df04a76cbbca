"""Shoal and a kube-apiserver, asked the same. The two arguments of a comparison are their kubeconfigs."""
import base64, http.client, json, ssl, sys, tempfile

import yaml

MERGE, APPLY = "application/merge-patch+json", "application/apply-patch+yaml"


class Server:
    """One connection to the server of a kubeconfig, which is on this machine."""

    def __init__(self, kubeconfig):
        config = yaml.safe_load(open(kubeconfig))
        user, tls = config["users"][0]["user"], ssl._create_unverified_context()
        self.headers = {"User-Agent": "comparison/1"}
        if "token" in user:
            self.headers["Authorization"] = "Bearer " + user["token"]
        else:
            with tempfile.NamedTemporaryFile(buffering=0) as pem:
                pem.write(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
                tls.load_cert_chain(pem.name)
        address = config["clusters"][0]["cluster"]["server"].removeprefix("https://")
        self.connection = http.client.HTTPSConnection(address, context=tls, timeout=120)

    def ask(self, method, path, body=None, media="application/json"):
        """The code and the body of the answer; 500 where the server gives none."""
        try:
            # Compact, because Kubernetes compares raw fields such as a ControllerRevision's data byte by byte.
            sent = None if body is None else json.dumps(body, separators=(",", ":")).encode()
            self.connection.request(method, path, sent, {**self.headers, "Content-Type": media})
            answer = self.connection.getresponse()
            return answer.status, json.load(answer)
        except (OSError, ValueError, http.client.HTTPException) as error:
            self.connection.close()
            return 500, {"message": str(error)}


def both():
    return Server(sys.argv[1]), Server(sys.argv[2])


def leaves(value, path=""):
    """A value as lines `path=leaf`. Nulls and empty lists are the same to clients as what is left out."""
    if isinstance(value, dict) and value:
        return [line for name, one in sorted(value.items()) for line in leaves(one, f"{path}.{name}")]
    if isinstance(value, list):
        return [line for at, one in enumerate(value) for line in leaves(one, f"{path}[{at}]")]
    return [] if value is None else [f"{path}={json.dumps(value)}"]


def difference(ours, theirs):
    """Lines that only Shoal says (+), and those that only Kubernetes says (-)."""
    return [f"+ {line}" for line in ours if line not in theirs] + [f"- {line}" for line in theirs if line not in ours]
