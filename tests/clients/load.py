#!/usr/bin/env python3
"""Send HTTP requests at a steady rate until SIGTERM, each on a new connection and without retries.

    load.py HOST REQUESTS_PER_SECOND

Prints one line for each request: the status or the error, and the seconds that it took.
"""

import asyncio
import signal
import sys
import time

TIMEOUT = 60


async def request(host):
    start = time.monotonic()
    try:
        async with asyncio.timeout(TIMEOUT):
            reader, writer = await asyncio.open_connection(host, 80)
            writer.write(b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n")
            response = await reader.read()
            writer.close()
        result = response.split(b" ", 2)[1].decode() if response else "empty"
    except (OSError, TimeoutError) as error:
        result = type(error).__name__
    print(result, f"{time.monotonic() - start:.3f}", flush=True)


async def main(host, rate):
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    due = time.monotonic()
    async with asyncio.TaskGroup() as requests:
        while not stop.is_set():
            requests.create_task(request(host))
            due += 1 / rate
            await asyncio.sleep(max(0, due - time.monotonic()))


asyncio.run(main(sys.argv[1], float(sys.argv[2])))
