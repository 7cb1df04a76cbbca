"""A guest book of one line: signed at Redis' leader, read from its followers."""

import itertools
import signal
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

DOMAINS = itertools.cycle(["", ".default", ".default.svc", ".default.svc.cluster.local", ".default.svc.cluster.local."])


def ask(host, *words):
    with socket.create_connection((host, 6379), 3) as connection:
        parts = [word.encode() for word in words]
        request = b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)
        connection.sendall(request)
        answer = connection.makefile("rb")
        head = answer.readline().strip()
        if head[:1] == b"$" and head != b"$-1":
            return answer.read(int(head[1:])).decode()
        return head.decode()


class Guests(BaseHTTPRequestHandler):
    def do_GET(self):
        line = parse_qs(urlsplit(self.path).query).get("sign")
        if line:
            text = "signed" if ask("redis-leader", "SET", "line", line[0]) == "+OK" else "not signed"
        elif self.path == "/ready":
            text = "ready"
        else:
            text = ask("redis-follower" + next(DOMAINS), "GET", "line")
        body = text.encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


with ThreadingHTTPServer(("", 8080), Guests) as server:
    server.daemon_threads = False  # requests under way are finished
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever(0.01)
