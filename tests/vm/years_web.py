"""The web tier of the soak step vm-years. It needs only the modules of python3-minimal.

/order/ID commits a row, /orders and /reports list the tables, and /token returns the pod's ServiceAccount token.
"""

import socket
import subprocess

# One session, because a new one for each request is slow under emulation. If it fails, the container restarts.
PSQL = ["psql", "-h", "db", "-U", "postgres", "-Atq", "-v", "ON_ERROR_STOP=1"]
session = subprocess.Popen(PSQL, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def query(statement: str) -> str:
    print(f"{statement};", file=session.stdin, flush=True)
    return next(session.stdout)


def respond(path: str) -> str:
    if path == "/token":
        with open("/var/run/secrets/kubernetes.io/serviceaccount/token") as token:
            return token.read()
    if path == "/orders":
        return query("select string_agg(id::text, ' ') from orders")
    if path == "/reports":
        return query("select string_agg(day::text, ' ' order by day) from reports")
    return query(f"insert into orders values ({int(path.removeprefix('/order/'))}) returning id")


listener = socket.create_server(("", 8080))
while True:
    connection, _ = listener.accept()
    with connection, connection.makefile() as request:
        line = request.readline()
        while request.readline().strip():
            pass
        if line:
            print(line, end="")
            body = respond(line.split()[1])
            connection.sendall(f"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
