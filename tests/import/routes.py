#!/usr/bin/env python3
"""Compares Traefik with Shoal's translation of routes.yaml, request by request.

routes.py record ADDRESS FILE     saves Traefik's responses; fails until Traefik has loaded the routes
routes.py compare ADDRESS FILE    fails if a response of Shoal differs
"""

import argparse
import base64
import http.client
import itertools
import json
import ssl
import sys
from pathlib import Path

HOSTS = "access priority strip add headers moved www.moved v2 v3 one.wild two.wild weights secure twin ingress root"
PATHS = (
    "/ /admin /admin/ /admin.php /ADMIN /%61dmin /admin/public /admin/PUBLIC /admin/public/a /api /api/ /apis "
    "/api/a%20b?q=1&r=%2F /api/v1 /api/v1/a /user/12 /user/ada /.well-known/caldav"
)
REQUEST_HEADERS = "host authorization x-user x-route x-remove x-forwarded-prefix x-forwarded-proto x-replaced-path"
RESPONSE_HEADERS = (
    "location www-authenticate x-route x-frame-options x-content-type-options content-security-policy "
    "strict-transport-security access-control-allow-origin"
)
TIMEOUT_SECONDS = 10

Response = dict[str, object]


def send(connection: http.client.HTTPConnection, host: str, path: str, password: str) -> Response:
    headers = {"Host": host, "X-Remove": "client", "X-User": "client", "Origin": "https://origin.test"}
    if password:
        headers["Authorization"] = "Basic " + base64.b64encode(f"ada:{password}".encode()).decode()
    connection.request("GET", path, headers=headers)
    response = connection.getresponse()
    body = response.read()
    if response.status == 404:
        # No route matches, so the headers are those of the proxy's own error page.
        return {"status": 404}
    result: Response = {name: response.getheader(name) for name in RESPONSE_HEADERS.split()}
    # Two differences are accepted: Shoal does not decode an encoded letter, and redirects to HTTPS with 308.
    location = response.getheader("location", "").replace("%61", "a")
    result["location"] = location or None
    is_upgrade = response.status == 301 and location == f"https://{host}{path}".replace("%61", "a")
    result["status"] = 308 if is_upgrade else response.status
    if response.status == 200:
        echo = json.loads(body.replace(b"%61", b"a"))
        received = {name.lower(): value for name, value in echo["headers"].items()}
        result["backend path"] = echo["path"]
        result.update({f"backend {name}": received.get(name) for name in REQUEST_HEADERS.split()})
    return {name: value for name, value in result.items() if value is not None}


def send_all(address: str) -> dict[str, Response]:
    # Both proxies present a self-signed certificate.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    connections = {
        "http": http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS),
        "https": http.client.HTTPSConnection(address, timeout=TIMEOUT_SECONDS, context=context),
    }
    responses = {}
    for scheme, host, path in itertools.product(connections, HOSTS.split(), PATHS.split()):
        url = f"{scheme}://{host}.test{path}"
        responses[url] = send(connections[scheme], f"{host}.test", path, "")
        if responses[url]["status"] == 401:
            for password in ("secret", "wrong"):
                responses[f"{url} {password}"] = send(connections[scheme], f"{host}.test", path, password)
    return responses


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "compare"])
    parser.add_argument("address")
    parser.add_argument("file", type=Path)
    arguments = parser.parse_args()
    responses = send_all(arguments.address)
    if arguments.action == "record":
        served = {url.split("/")[2] for url, response in responses.items() if response["status"] in (200, 301)}
        missing = [host for host in HOSTS.split() if f"{host}.test" not in served]
        if missing or responses["http://access.test/api/v1"]["status"] != 401:
            sys.exit(f"Traefik does not serve all routes, or does not see the client's address; missing: {missing}")
        if responses != send_all(arguments.address):
            sys.exit("Traefik's routes are still changing")
        arguments.file.write_text(json.dumps(responses))
        return
    expected = json.loads(arguments.file.read_text())
    different = [url for url in expected if expected[url] != responses.get(url)]
    for url in different:
        print(f"{url}\n  Traefik: {expected[url]}\n  Shoal:   {responses.get(url)}")
    print(f"{len(different)} of {len(expected)} responses differ from Traefik's")
    sys.exit(1 if different else 0)


if __name__ == "__main__":
    main()
