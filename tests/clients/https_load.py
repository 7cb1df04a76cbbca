#!/usr/bin/env python3
"""Send HTTPS requests until SIGTERM, each with a full handshake that verifies the certificate, and without retries.

    https_load.py ADDRESS HOST CA_FILE REQUESTS_PER_SECOND

Prints one line for each request: the status and the certificate's serial number, or the error.
"""

import asyncio
import signal
import ssl
import sys
import time

TIMEOUT = 30


async def request(address: str, host: str, context: ssl.SSLContext) -> None:
    try:
        async with asyncio.timeout(TIMEOUT):
            reader, writer = await asyncio.open_connection(address, 443, ssl=context, server_hostname=host)
            serial = writer.get_extra_info("peercert")["serialNumber"]
            writer.write(f"GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n".encode())
            response = await reader.read()
            writer.close()
        result = f"{response.split(b' ', 2)[1].decode()} {serial}" if response else "empty"
    except OSError as error:
        result = type(error).__name__
    print(result, flush=True)


async def main(address: str, host: str, ca_file: str, rate: float) -> None:
    context = ssl.create_default_context(cafile=ca_file)
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    due = time.monotonic()
    async with asyncio.TaskGroup() as requests:
        while not stop.is_set():
            requests.create_task(request(address, host, context))
            due += 1 / rate
            await asyncio.sleep(max(0, due - time.monotonic()))


asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3], float(sys.argv[4])))
