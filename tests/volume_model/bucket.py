"""An S3 bucket in memory that fails on request. It checks no signatures; the soak step backup-storage covers those."""

import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

# Small, so that listings have several pages.
PAGE_SIZE = 5


class Bucket(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.location = f"s3:http://127.0.0.1:{self.server_port}/backups"
        self.lock = threading.Lock()
        self.objects = {}
        # For each of the next requests: None, "throttle", or "fail after acting".
        self.failures = []
        self.denied_prefix = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def respond(self, method, key, query, body):
        with self.lock:
            failure = self.failures.pop(0) if self.failures else None
            if failure == "throttle":
                return error(503, "SlowDown")
            if self.denied_prefix and key.startswith(self.denied_prefix):
                return error(403, "AccessDenied")
            response = self.act(method, key, query, body)
            return error(500, "InternalError") if failure else response

    def act(self, method, key, query, body):
        if method == "PUT":
            self.objects[key] = body
            return 200, b""
        if method == "DELETE":
            self.objects.pop(key, None)
            return 204, b""
        if "list-type" in query:
            return 200, self.list_page(query).encode()
        return (200, self.objects[key]) if key in self.objects else error(404, "NoSuchKey")

    def list_page(self, query):
        prefix, entries = query["prefix"], {}
        for key, content in self.objects.items():
            if not key.startswith(prefix):
                continue
            if "delimiter" in query and (end := key.find("/", len(prefix)) + 1):
                entries[key[:end]] = f"<CommonPrefixes><Prefix>{key[:end]}</Prefix></CommonPrefixes>"
            else:
                entries[key] = f"<Contents><Key>{key}</Key><Size>{len(content)}</Size></Contents>"
        keys = sorted(key for key in entries if key > query.get("continuation-token", ""))
        page = "".join(entries[key] for key in keys[:PAGE_SIZE])
        page += f"<IsTruncated>{str(len(keys) > PAGE_SIZE).lower()}</IsTruncated>"
        if len(keys) > PAGE_SIZE:
            page += f"<NextContinuationToken>{keys[PAGE_SIZE - 1]}</NextContinuationToken>"
        return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{page}</ListBucketResult>'


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # A command that fails exits with requests in progress.
        with suppress(ConnectionError):
            super().handle()

    def serve(self):
        url, length = urlsplit(self.path), int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            return
        key = unquote(url.path).removeprefix("/backups/")
        status, body = self.server.respond(self.command, key, dict(parse_qsl(url.query)), body)
        if status == 200 and "Range" in self.headers:
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            self.send_response_only(206)
            self.send_header("Content-Range", f"bytes {first}-{min(last, len(body) - 1)}/{len(body)}")
            body = body[first : last + 1]
        else:
            self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = serve


def error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>".encode()
