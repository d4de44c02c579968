"""The service in the trial's units.

It needs START_SECONDS to start and STOP_SECONDS to stop, prints what it does, hangs after USR1, and crashes after USR2.
It aborts at a second stop signal.
"""

import os
import signal
import socket
import time


def say(event: str) -> None:
    print(f"service {event}", flush=True)


def notify(message: str) -> None:
    if path := os.environ.get("NOTIFY_SOCKET"):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.sendto(message.encode(), path)


def end(number: int, _frame: object) -> None:
    signal.signal(number, signal.SIG_DFL)
    say(signal.Signals(number).name)
    # A lock that is released too early lets the next service start in this time.
    time.sleep(float(os.environ.get("STOP_SECONDS", "0.5")))
    say("ended")
    signal.raise_signal(number)


signal.signal(signal.SIGTERM, end)
signal.signal(signal.SIGABRT, end)
signal.signal(signal.SIGHUP, lambda *_: say("reloaded"))
signal.signal(signal.SIGUSR1, lambda *_: time.sleep(3600))
signal.signal(signal.SIGUSR2, lambda *_: signal.raise_signal(signal.SIGKILL))
if "HAS_HUNG_WORKER" in os.environ and os.fork() == 0:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGABRT, signal.SIG_DFL)
    time.sleep(3600)
say("started")
time.sleep(float(os.environ.get("START_SECONDS", "0")))
say("ready")
notify("READY=1")
if "HAS_CHILD" in os.environ and os.fork() == 0:
    notify("STOPPING=1")
    os._exit(0)
while True:
    notify("WATCHDOG=1")
    time.sleep(0.2)
