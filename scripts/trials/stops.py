"""`make trial NAME=stops`: a service under `lead` must stop as well as the same command without `lead`.

    quorlock testbed -- python3 scripts/trials/stops.py TOOL [PATTERN]

A cell is a wrapper, a sender and a signal, such as `dash group INT`. A cell fails if the service comes to a harm
under `lead` that it is spared without `lead`. The check `start` stops `lead` just as it gets the lock, 200 times.
PATTERN is a regular expression that selects among these names. Needs Linux, dash and bash.
"""

import json
import os
import pty
import random
import re
import resource
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL, PIPE

TOOL = os.path.realpath(sys.argv[1])
SERVICE = [sys.executable, "-IS", str(Path(__file__).resolve().with_name("stops_service.py"))]
SERVE = shlex.join(SERVICE)
CELLS_AT_A_TIME = 30
START_ROUNDS = 200
START_SECONDS = 120
STOP_SECONDS = 20

# The last command keeps a shell from replacing itself with the service.
PLAIN = f"{SERVE}; exit"
CLEANING = f"trap 'rm -f scratch' EXIT TERM INT QUIT; {SERVE}"


def forwarding(signals: str, then: str = "wait $!") -> str:
    return f"trap 'kill -TERM $!; {then}' {signals}; {SERVE} & wait $!"


def nested(shell: str, script: str) -> list[str]:
    return ["dash", "-c", f"{shell} -c {shlex.quote(script)}; exit"]


WRAPPERS = {
    "direct": SERVICE,
    "dash": ["dash", "-c", PLAIN],
    "bash": ["bash", "-c", PLAIN],
    "exit-trap": ["bash", "-c", f"trap 'rm -f scratch' EXIT; {PLAIN}"],
    "cleanup-trap": ["dash", "-c", CLEANING],
    "forward-once": ["bash", "-c", forwarding("TERM INT QUIT", then=":")],
    "forward-and-wait": ["bash", "-c", forwarding("TERM INT QUIT")],
    "forward-only-int": ["bash", "-c", forwarding("INT")],
    "exits-with-1": ["dash", "-c", f"trap 'exit 1' TERM INT QUIT; {SERVE} & wait"],
    "inner-plain": nested("bash", PLAIN),
    "inner-cleanup-trap": nested("dash", CLEANING),
    "inner-forward": nested("bash", forwarding("TERM INT QUIT")),
    "tee": ["bash", "-c", f"{SERVE} | tee log"],
    "shielded-tee": ["bash", "-c", f"{SERVE} | (trap '' TERM INT QUIT; exec tee log)"],
    "helper": ["dash", "-c", f"sleep 300 & exec {SERVE}"],
    "deaf-helper": ["dash", "-c", f"(trap '' TERM; exec sleep 300) & exec {SERVE}"],
    "make": ["make", "--silent"],
    "npm": ["npm", "--offline", "--no-update-notifier", "start"],
}
SENDERS = {
    "terminal": "INT",  # Ctrl-C
    "terminal-redirected": "INT",  # the same, while the output goes to a file
    "main": "TERM INT QUIT",  # Docker and KillMode=mixed, which kill the rest once the main process has ended
    "everyone": "TERM INT QUIT",  # systemd's default, and pm2
    "group": "TERM INT",  # timeout, and supervisord's stopasgroup
    "children": "TERM",  # kill, and then pkill -P
}
# These are variants of `main`, so a few wrappers suffice.
RARE_SENDERS = {
    "twice": "TERM",  # sudo
    "impatient": "TERM INT",  # a person, again after two seconds
    "pidof": "TERM",  # kill $(pidof quorlock)
}
# The cells in which `lead` is known to be worse. The manual names each of these limits.
LIMITS = {
    "deaf-helper .*": "a process that never stops looks like one that stops slowly",
    "forward-only-int main INT": "a shell always catches INT, so its trap cannot be seen",
    "(direct|helper|inner-forward|cleanup-trap) children TERM": "the command is a child of lead",
}


class Process:
    """A descendant of this script. Its pidfd keeps a signal from reaching a stranger with the same pid."""

    def __init__(self, pid: int, depth: int, cleanup: ExitStack) -> None:
        self.pid = pid
        self.depth = depth
        self.pidfd = os.pidfd_open(pid)
        cleanup.callback(os.close, self.pidfd)
        cleanup.callback(self.send, signal.SIGKILL)

    def send(self, number: int) -> None:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(self.pidfd, number)

    def has_ended(self) -> bool:
        return is_readable(self.pidfd, seconds=0)

    def is_tool(self) -> bool:
        return os.path.realpath(f"/proc/{self.pid}/exe") == TOOL


def is_readable(descriptor: int, seconds: int) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(seconds * 1000))


def family(pid: int, cleanup: ExitStack, depth: int = 0) -> list[Process]:
    """Returns a process and its descendants, parents first. `cleanup` kills them."""
    found = []
    with suppress(OSError):
        found.append(Process(pid, depth, cleanup))
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                found += family(int(child), cleanup, depth + 1)
    return found


def within(seconds: float, is_so: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.1)
    return True


def spawn(
    command: list[str], directory: Path, cleanup: ExitStack, streams: tuple[int, int, int] = (DEVNULL,) * 3
) -> subprocess.Popen[bytes]:
    """Starts `command` in a session of its own. `cleanup` kills it, with its descendants."""
    stdin, stdout, stderr = streams
    child = subprocess.Popen(
        command,
        cwd=directory,
        env={**os.environ, "HOME": str(directory)},
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        start_new_session=command[0] != "setsid",
    )

    def kill() -> None:
        if child.poll() is None:
            with ExitStack() as killer:
                family(child.pid, killer)

    cleanup.enter_context(child)
    cleanup.callback(kill)
    return child


def new_directory(cleanup: ExitStack) -> Path:
    temporary = tempfile.TemporaryDirectory(prefix="quorlock-stops-", ignore_cleanup_errors=True)
    directory = Path(cleanup.enter_context(temporary))
    (directory / "record").touch()
    (directory / "Makefile").write_text(f"serve:\n\t{PLAIN}\n")
    (directory / "package.json").write_text(json.dumps({"scripts": {"start": PLAIN}}))
    return directory


@dataclass(frozen=True)
class Cell:
    wrapper: str
    sender: str
    stop: str

    def __str__(self) -> str:
        return f"{self.wrapper} {self.sender} {self.stop}"

    def send(self, processes: list[Process]) -> None:
        number = signal.Signals[f"SIG{self.stop}"]
        main, *others = processes
        if self.sender == "group":
            os.killpg(main.pid, number)
            return
        later = {
            "everyone": others,
            "children": [process for process in others if process.depth == 1],
            "pidof": [process for process in others if process.is_tool()],
            "twice": [main],
            "impatient": [main],
        }
        main.send(number)
        time.sleep(2 if self.sender == "impatient" else 0.02)
        for process in later.get(self.sender, []):
            process.send(number)

    def harms(self, is_led: bool) -> set[str]:
        """Starts and stops the service, and returns what has gone wrong."""
        with ExitStack() as cleanup:
            directory = new_directory(cleanup)

            def lines(word: str) -> list[str]:
                return [line for line in (directory / "record").read_text().splitlines() if line.startswith(word)]

            lead = [TOOL, "lead", directory.name, "--"]
            command = (lead if is_led else []) + WRAPPERS[self.wrapper]
            keyboard = None
            if self.sender.startswith("terminal"):
                keyboard, terminal = pty.openpty()
                cleanup.callback(os.close, keyboard)
                cleanup.callback(os.close, terminal)
                # Like a user's shell, this one has job control, and outlasts its job.
                output = ">output" if self.sender == "terminal-redirected" else ""
                session = f"trap : INT; {shlex.join(command)} {output}; echo prompt >>record; sleep 300"
                main = spawn(["setsid", "--ctty", "dash", "-mc", session], directory, cleanup, (terminal,) * 3)
            else:
                main = spawn(command, directory, cleanup)
            assert within(START_SECONDS, lambda: bool(lines("started"))), f"{self}: the service does not start"
            pids = lines("started")[0].split()[1:]
            standby = None
            if is_led:
                states = " ".join(f"/proc/{pid}/status" for pid in pids)
                look = f"if grep -qs '^State:.[^ZX]' {states}; then echo overlap >>record; fi"
                standby = spawn([*lead, "dash", "-c", look], directory, cleanup)
            time.sleep(1)

            processes = family(main.pid, cleanup)
            if keyboard is None:
                self.send(processes)
            else:
                os.write(keyboard, b"\x03")
            is_stopped = within(STOP_SECONDS, lambda: main.poll() is not None or bool(lines("prompt")))
            if is_stopped and not is_led and self.sender in ("main", *RARE_SENDERS):
                for process in processes:
                    process.send(signal.SIGKILL)
            service = [process for process in processes if str(process.pid) in pids]
            is_stopped = is_stopped and within(STOP_SECONDS, lambda: all(each.has_ended() for each in service))
            if is_stopped and standby:
                standby.wait(START_SECONDS)

            is_work_lost = not lines("finished")
            harms = {
                "stays up": not is_stopped,
                "runs beside the next leader": bool(lines("overlap")),
                "loses its work": is_work_lost,
                "loses its work if a second signal aborts it": is_work_lost or len(lines("master")) > 1,
                "loses its work if a signal ends its worker": is_work_lost or bool(lines("worker")),
            }
            return {harm for harm, has_happened in harms.items() if has_happened}

    def added_harms(self) -> set[str]:
        harms = self.harms(is_led=True)
        # Without lead, the service then gets the sender's signal and the wrapper's. The two may merge by chance.
        if "forward" in self.wrapper and self.sender in ("terminal", "terminal-redirected", "everyone", "group"):
            is_forwarded = self.wrapper != "forward-only-int" or self.stop == "INT"
            if is_forwarded and "loses its work" not in harms:
                harms.discard("loses its work if a second signal aborts it")
        return harms and harms - self.harms(is_led=False)


def all_cells() -> list[Cell]:
    cells = []
    for wrapper, command in WRAPPERS.items():
        if not shutil.which(command[0]):
            print(f"{wrapper}: not run, because {command[0]} is missing")
            continue
        senders = SENDERS | (RARE_SENDERS if wrapper in ("direct", "dash", "cleanup-trap") else {})
        cells += [Cell(wrapper, sender, stop) for sender, stops in senders.items() for stop in stops.split()]
    return cells


def passes_cells(cells: list[Cell]) -> bool:
    failures = limits = 0
    with ThreadPoolExecutor(CELLS_AT_A_TIME) as pool:
        for cell, harms in zip(cells, pool.map(Cell.added_harms, cells)):
            if harms:
                limit = next((why for pattern, why in LIMITS.items() if re.fullmatch(pattern, str(cell))), None)
                verdict = f"known limit: {limit}" if limit else "FAILED"
                print(f"{cell}: only under lead, the service {min(harms, key=len)}; {verdict}", flush=True)
                limits += limit is not None
                failures += limit is None
    print(f"{len(cells)} cells: {failures} failed, and {limits} show a known limit", flush=True)
    return failures == 0


def ends_on_stop_at_start(wrapper: str, delay: float) -> bool:
    """Sends TERM to every process, `delay` seconds after `lead` has said that it leads."""
    with ExitStack() as cleanup:
        directory = new_directory(cleanup)
        command = ["sleep", "300"] if wrapper == "direct" else [wrapper, "-c", "sleep 300; exit"]
        lead = spawn([TOOL, "lead", directory.name, "--", *command], directory, cleanup, (DEVNULL, PIPE, PIPE))
        assert lead.stdout and lead.stderr
        assert any(b"leading" in line for line in lead.stderr), "lead has not got the lock"
        time.sleep(delay)
        processes = family(lead.pid, cleanup)
        for process in processes:
            process.send(signal.SIGTERM)
        # The output also shows the end of a process that has started after the list was made.
        is_output_closed = is_readable(lead.stdout.fileno(), STOP_SECONDS)
        return is_output_closed and within(STOP_SECONDS, lambda: all(each.has_ended() for each in processes))


def passes_start() -> bool:
    chance = random.Random(1)
    # Most of the delays are short, because the processes start within a few milliseconds.
    rounds = [(chance.choice(["direct", "dash", "bash"]), 0.05 * chance.random() ** 3) for _ in range(START_ROUNDS)]
    with ThreadPoolExecutor(4) as pool:
        failures = list(pool.map(lambda each: ends_on_stop_at_start(*each), rounds)).count(False)
    print(f"start: a process stayed up in {failures} of {START_ROUNDS} rounds", flush=True)
    return failures == 0


def main() -> int:
    pattern = sys.argv[2] if sys.argv[2:] else ""
    cells = [cell for cell in all_cells() if re.search(pattern, str(cell))]
    checks_start = re.search(pattern, "start")
    if not cells and not checks_start:
        print(f"no cell matches {pattern!r}", file=sys.stderr)
        return 64
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    # A script's background job has these ignored, and the services would inherit that.
    for number in signal.SIGINT, signal.SIGQUIT:
        signal.signal(number, signal.default_int_handler)
    results = [not cells or passes_cells(cells), not checks_start or passes_start()]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
