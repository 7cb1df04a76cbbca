"""The shop's site. POST inserts a row whose kind is the path, and GET lists the row IDs by kind."""

import contextlib
import json
import os
import signal
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2


def query(statement: str, *values: str) -> list[tuple]:
    with contextlib.closing(psycopg2.connect()) as connection, connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall()


class Site(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.reply({"greeting": os.environ["GREETING"], **dict(query("select kind, json_agg(id) from entries group by kind"))})

    def do_POST(self) -> None:
        self.reply({"id": query("insert into entries (kind) values (%s) returning id", self.path[1:])[0][0]})

    def reply(self, body: object) -> None:
        content = json.dumps(body).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8000), Site).serve_forever()
