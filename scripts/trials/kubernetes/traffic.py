"""Sends charges to the ready endpoints of a Service while a script runs. billing.py starts it in the cluster's network.

    traffic.py SERVICE PORT SCRIPT

The cluster has no kube-proxy, so this program picks the endpoints itself. Like a proxy, it notices their changes late.
It prints a JSON object with the script's output, and with the address and the outcome of each invoice's request.
"""

import json
import subprocess
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from itertools import count
from threading import Thread

LAG_SECONDS = 1
INTERVAL_SECONDS = 0.1
# Of this many clients, one hangs up during its charge. The number is odd, so that each of two endpoints gets such clients.
HANG_UP_EVERY = 5
HANG_UP_SECONDS = 1
REPLY_SECONDS = 20
# The ordinary charges end during the pod's pause. So a removed endpoint also gets two requests on connections that stay idle for
# these times. Their charges of 3 s still run at TERM. The client of the later one hangs up, so only `drain` waits for that charge.
LATE_REQUEST_SECONDS = 2
LATE_HANG_UP_SECONDS = 2.5


class Endpoints:
    """Follows the ready addresses of a Service that has one EndpointSlice."""

    def __init__(self, service: str) -> None:
        path = 'jsonpath={.endpoints[?(@.conditions.ready==true)].addresses[0]}{"\\n"}'
        command = ["kubectl", "get", "endpointslices", "-l", f"kubernetes.io/service-name={service}", "--watch", "-o", path]
        self._watch = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self._changes: list[tuple[float, list[str]]] = []
        Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        for line in self._watch.stdout or ():
            self._changes.append((time.monotonic(), line.split()))

    def noticed(self) -> list[str]:
        """Returns the addresses that were ready `LAG_SECONDS` ago."""
        then = time.monotonic() - LAG_SECONDS
        return next((addresses for moment, addresses in reversed(self._changes) if moment <= then), [])

    def close(self) -> None:
        self._watch.kill()


def charge(address: str, port: int, invoice: int, hangs_up: bool, idle_seconds: float) -> str:
    """Returns the reply's status, "hung up", or an error."""
    if not address:
        return "no endpoint is ready"
    connection = HTTPConnection(address, port, timeout=REPLY_SECONDS)
    try:
        connection.connect()
        time.sleep(idle_seconds)
        connection.request("POST", f"/invoices/{invoice}/charge")
        if hangs_up:
            time.sleep(HANG_UP_SECONDS)
            return "hung up"
        return str(connection.getresponse().status)
    except (OSError, HTTPException) as error:
        return repr(error)
    finally:
        connection.close()


def send_until(end: Future[str], endpoints: Endpoints, port: int) -> list[tuple[str, str]]:
    """Returns the address and the outcome of each request. A request's index is its invoice."""
    requests: list[tuple[str, Future[str]]] = []
    with ThreadPoolExecutor(max_workers=int(REPLY_SECONDS / INTERVAL_SECONDS)) as clients:

        def send(address: str, hangs_up: bool, idle_seconds: float = 0) -> None:
            requests.append((address, clients.submit(charge, address, port, len(requests), hangs_up, idle_seconds)))

        addresses: list[str] = []
        for turn in count():
            if end.done():
                break
            earlier, addresses = addresses, endpoints.noticed()
            for removed in set(earlier) - set(addresses):
                send(removed, hangs_up=False, idle_seconds=LATE_REQUEST_SECONDS)
                send(removed, hangs_up=True, idle_seconds=LATE_HANG_UP_SECONDS)
            send(addresses[turn % len(addresses)] if addresses else "", hangs_up=turn % HANG_UP_EVERY == 0)
            time.sleep(INTERVAL_SECONDS)
    return [(address, outcome.result()) for address, outcome in requests]


def main() -> None:
    service, port, script = sys.argv[1:]
    endpoints = Endpoints(service)
    try:
        while not endpoints.noticed():
            time.sleep(INTERVAL_SECONDS)
        with ThreadPoolExecutor() as pool:
            output = pool.submit(lambda: subprocess.check_output(["bash", "-e", "-c", script], text=True))
            requests = send_until(output, endpoints, int(port))
    finally:
        endpoints.close()
    print(json.dumps({"output": output.result(), "requests": requests}))


if __name__ == "__main__":
    main()
