"""The service of the trial `stops`: a master with one worker, which needs six seconds to finish after a stop.

Both only record their stop signals, in the file `record`. So one run also shows what would have become of a
service that aborts at a second signal, or whose worker dies of a signal.
"""

import os
import signal
import time

STOPS = {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT}
# Longer than the default of --kill-after.
FINISHING_SECONDS = 6

is_stopping = False


def record(line: str) -> None:
    with open("record", "a") as file:
        file.write(f"{line}\n")


def on_stop(number: int, _frame: object) -> None:
    global is_stopping
    is_stopping = True
    record(f"{'master' if os.getpid() == master else 'worker'} {signal.Signals(number).name}")


master = os.getpid()
for stop in STOPS:
    signal.signal(stop, on_stop)
open_for_work, close_for_work = os.pipe()
if os.fork() == 0:
    os.close(close_for_work)
    record(f"started {master} {os.getpid()}")
    os.read(open_for_work, 1)
    for _ in range(FINISHING_SECONDS):
        time.sleep(1)
        # This fails if a `tee` behind the service has ended.
        print("finishing", flush=True)
    record("finished")
else:
    while not is_stopping:
        time.sleep(0.2)
    os.close(close_for_work)
    os.wait()
