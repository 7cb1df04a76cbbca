"""Counts orders in PostgreSQL and visits in Redis. With the argument `migrate`, it applies the schema."""

import signal
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2
import redis


def query(statement):
    with closing(psycopg2.connect("")) as connection, connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        visits = redis.Redis("cache", socket_timeout=3).incr("visits")
        orders = query("select count(*) from orders")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"columns={columns} orders={orders} visits={visits}\n".encode())

    def do_POST(self):
        query("insert into orders default values")
        self.do_GET()


if sys.argv[1:] == ["migrate"]:
    query(Path("schema.sql").read_text())
    print("migrated")
else:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    # Read only once, so that a start before the migration shows in every response.
    columns = query("select count(*) from information_schema.columns where table_name = 'orders'")
    ThreadingHTTPServer(("", 8000), Handler).serve_forever()
