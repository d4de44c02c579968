"""Counts a Redis server's instructions for the lock script's common calls, and compares them with another version of the script.

    python3 scripts/benchmarks/script_cost.py [BASE]

BASE is a Git revision, HEAD by default, or a file with a whole script. It must take the same arguments as the working tree's script.
Each script is taken from the tool, as a server gets it, so the tools of the working tree and of the revision are built first.
Needs redis-server and valgrind. A figure covers the whole server process, from reading a call to writing its reply.
"""

import ast
import os
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

Reply = int | bytes | None | list["Reply"]
Request = tuple[str, bytes]

ROOT = Path(__file__).resolve().parents[2]
RECORD, TABLE, STAMP = "quorlock:#node", "quorlock:#counters:1#views", "1 " + "7" * 32
REQUESTS, BATCH, WAITERS = 1600, 32, 8
GRANTED_OR_DONE = 0


class Connection:
    def __init__(self, path: Path) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(str(path))
        self.replies = self.socket.makefile("rb")

    def close(self) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)

    def send(self, *commands: Sequence[str | bytes]) -> None:
        data = b""
        for words in commands:
            encoded = [word.encode() if isinstance(word, str) else word for word in words]
            data += b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in encoded)
        self.socket.sendall(data)

    def ask(self, *words: str | bytes) -> Reply:
        self.send(words)
        return self.read()

    def read(self) -> Reply:
        line = self.replies.readline().rstrip()
        kind, rest = line[:1], line[1:]
        match kind:
            case b"+":
                return rest
            case b":":
                return int(rest)
            case b"$":
                return None if int(rest) < 0 else self.replies.read(int(rest) + 2)[:-2]
            case b"*":
                return [self.read() for _ in range(int(rest))]
        raise RuntimeError(f"the server replied {line!r}")


class Node:
    """A server under callgrind, which writes its counts to a new file at each ECHO."""

    def __init__(self, folder: Path, script: str) -> None:
        self.folder, self.connection, self.dumps = folder, Connection(folder / "socket"), 0
        digest = self.connection.ask("SCRIPT", "LOAD", script)
        assert isinstance(digest, bytes)
        self.digest = digest

    def instructions(self) -> int:
        """Returns the instructions since the last call of this method."""
        self.connection.ask("ECHO", "")
        self.dumps += 1
        return int(re.findall(r"^totals: (\d+)", (self.folder / f"counts.{self.dumps}").read_text(), re.MULTILINE)[0])

    def call(self, requests: list[Request], *suffixes: str) -> list[Reply]:
        """Runs the script. Returns the answers without the node's time."""
        locks = [key for key, _ in requests]
        keys = [*locks, RECORD, *([TABLE] if "#fence" in suffixes else []), *(key + suffix for key in locks for suffix in suffixes)]
        answers = self.connection.ask("EVALSHA", self.digest, str(len(keys)), *keys, *(request for _, request in requests), STAMP)
        assert isinstance(answers, list)
        return answers[: len(requests)]

    def succeed(self, requests: list[Request], *suffixes: str) -> None:
        answers = self.call(requests, *suffixes)
        assert all(isinstance(answer, int) and answer >= GRANTED_OR_DONE for answer in answers), answers


@contextmanager
def server(*wrapper: str) -> Iterator[Path]:
    """Runs a server, and yields the directory with its socket."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        redis = ["redis-server", "--port", "0", "--unixsocket", "socket", "--save", "", "--hz", "1"]
        with subprocess.Popen([*wrapper, *redis], cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                while not (folder / "socket").exists() and process.poll() is None:
                    time.sleep(0.1)
                yield folder
            finally:
                process.kill()


@contextmanager
def running(script: str) -> Iterator[Node]:
    with server("valgrind", "--quiet", "--tool=callgrind", "--dump-before=echoCommand", "--callgrind-out-file=counts") as folder:
        yield Node(folder, script)


def script_of_tool(tool: str | Path) -> str:
    """Returns the lock script that a tool loads into a new server."""
    with server() as folder:
        monitor = Connection(folder / "socket")
        monitor.ask("MONITOR")
        settings = {"QUORLOCK_NODES": f"unix://{folder}/socket", "QUORLOCK_CONFIG": os.devnull, "PATH": os.defpath}
        subprocess.run([tool, "run", "--quiet", "--no-restart-guard", "job", "--", "true"], env=settings, check=True)
        monitor.send(["QUIT"])
        for line in monitor.replies:
            _, is_load, quoted = line.decode().partition(' "SCRIPT" "LOAD" ')
            if is_load:
                return str(ast.literal_eval("b" + quoted).decode())
    raise RuntimeError(f"{tool} has loaded no script")


def script_of(base: str) -> str:
    if Path(base).is_file():
        return Path(base).read_text()
    commit = subprocess.check_output(["git", "rev-parse", "--short=8", base], cwd=ROOT, text=True).strip()
    return script_of_tool(subprocess.check_output(["scripts/compat", "--path", commit], cwd=ROOT, text=True).strip())


def script_of_working_tree() -> str:
    subprocess.run(["cargo", "build", "--quiet", "--bin", "quorlock", "--workspace", "--features", "tested"], cwd=ROOT, check=True)
    return script_of_tool(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/quorlock")


def token(number: int) -> str:
    return f"{number:08x}-0000-7a70-8000-000000000000"


def request(operation: str, owner: int, text: str, *numbers: int) -> bytes:
    return f"{operation}{token(owner)}{text}\0".encode() + struct.pack(f"<{len(numbers)}d", *numbers)


def acquire(owner: int) -> bytes:
    now = time.time_ns() // 1000
    return request("a", owner, "600000", 1, now + 60_000_000, 0, now, 0, 0, 7, 1)


def release(owner: int) -> bytes:
    return request("r", owner, "f" + token(owner), 1)


def extend(owner: int) -> bytes:
    return request("e", owner, "600000", 0, time.time_ns() // 1000 + 60_000_000, 0)


def uncontended(node: Node, size: int) -> Iterator[tuple[str, float]]:
    batches = [range(first, first + size) for first in range(0, REQUESTS, size)]
    for operation, suffix in ((acquire, ["#fence"]), (extend, []), (release, ["#queue#views"])):
        node.instructions()
        for owners in batches:
            node.succeed([(f"quorlock:lock-{owner}", operation(owner)) for owner in owners], *suffix)
        yield operation.__name__ + (f", in a batch of {size}" if size > 1 else ", alone"), node.instructions() / REQUESTS


def take(node: Node, key: str, owner: int) -> Reply:
    """Acquires with plain commands (A10)."""
    count = ["OVERFLOW", "SAT", "INCRBY", "u53", "459", "-" + "1" * 16, "INCRBY", "u53", "459", "1" * 16]
    commands = [["SET", key, token(owner), "NX", "PX", "600000"], ["BITFIELD", TABLE, *count], ["MGET", RECORD, key, key + "#fence"]]
    node.connection.send(*commands, ["TIME"])
    granted, *_ = (node.connection.read() for _ in range(len(commands) + 1))
    return granted


def without_script(node: Node) -> tuple[str, float]:
    node.instructions()
    for owner in range(REQUESTS):
        assert take(node, f"quorlock:plain-{owner}", owner) == b"OK"
    return "acquire, alone, plain commands", node.instructions() / REQUESTS


def free_lock(node: Node) -> tuple[str, float]:
    """A client that expects other waiters finds none (W10)."""
    node.instructions()
    grants = REQUESTS // 4
    for owner in range(grants):
        node.succeed([(f"quorlock:free-{owner}", acquire(owner) + b"e" + entry(owner))], "#fence", "#queue#views")
    return "acquire of a free lock, in order", node.instructions() / grants


def entry(owner: int) -> bytes:
    # The longest turn, so that none ends under valgrind.
    return f" {owner % (WAITERS + 1):010x}{owner:06x}{owner:016}w0099+".encode()


def contended(node: Node, is_plain: bool) -> tuple[str, float]:
    """Writers take turns: the holder releases, the woken waiter acquires, and the old holder joins the end of the queue.

    A waiter that acquires with plain commands (A10) leaves its entry for its release to remove.
    """
    key = f"quorlock:busy-{is_plain}"

    def wait(owner: int) -> Reply:
        return node.call([(key, acquire(owner) + b"e" + entry(owner))], "#fence", "#queue#views")[0]

    inboxes = Connection(node.folder / "socket")
    for client in range(WAITERS + 1):
        inboxes.ask("SUBSCRIBE", f"quorlock:{client:010x}#client#free")
        wait(client)
    node.instructions()
    grants = REQUESTS // 4
    for holder in range(grants):
        leave = b"l" + entry(holder) if is_plain else b""
        assert node.call([(key, release(holder) + leave)], "#queue#views") == [[GRANTED_OR_DONE, 990]]
        for _ in ("the woken waiter", "the next one", "the youngest"):
            inboxes.read()
        assert take(node, key, holder + 1) == b"OK" if is_plain else isinstance(wait(holder + 1), int)
        refusal = wait(holder + WAITERS + 1)
        assert isinstance(refusal, list) and refusal[:2] == [b"q", WAITERS - 1 + is_plain], refusal
    cost = node.instructions() / grants
    inboxes.close()
    return "contended grant, " + ("plain commands" if is_plain else "by the script"), cost


def parked(node: Node) -> Iterator[tuple[str, float]]:
    """Two writers take turns: the waiter's request is parked, and the holder's release executes it (P1, P2)."""
    key, suffixes = "quorlock:parked", ("#fence", "#queue#views", "#parked#views")
    inboxes = Connection(node.folder / "socket")
    for client in range(WAITERS + 1):
        inboxes.ask("SUBSCRIBE", f"quorlock:{client:010x}#client#free")
    node.succeed([(key, acquire(0))], "#fence")
    node.instructions()
    grants = REQUESTS // 4
    for holder in range(grants):
        refusal = node.call([(key, acquire(holder + 1) + b"p" + entry(holder + 1) + b"0" * 16 + b"9000")], *suffixes)[0]
        assert isinstance(refusal, list) and refusal[0] == b"p", refusal
        assert node.call([(key, b"h" + release(holder)[1:] + b"2l" + entry(holder))], *suffixes) == [[GRANTED_OR_DONE, 0]]
        for _ in ("the test of the inbox", "the grant"):
            inboxes.read()
    yield "contended grant, parked", node.instructions() / grants
    inboxes.close()


def shared(node: Node, kind: str, beside: int, size: int) -> tuple[str, float]:
    """Readers or permits acquire one name in batches of `size`, and release it. `beside` others hold it throughout."""
    key = f"quorlock:{kind}-{beside}-{size}"

    def join(owner: int) -> tuple[str, bytes]:
        share = "r" if kind == "reader" else f"{owner}/256"
        now = time.time_ns() // 1000
        return key, request("A", owner, f"600000 {share}", 1, now + 60_000_000, 0, now, 0, 0, 7, 1)

    for owner in range(beside):
        node.succeed([join(owner)], "#fence")
    owners, pairs = range(beside, beside + size), REQUESTS // 8
    node.instructions()
    for _ in range(pairs // size):
        node.succeed([join(owner) for owner in owners], "#fence")
        node.succeed([(key, release(owner)) for owner in owners], "#queue#views")
    return f"{kind}'s pair, " + (f"in a batch of {size}" if size > 1 else f"beside {beside}"), node.instructions() / pairs


def measure(script: str) -> dict[str, float]:
    with running(script) as node:
        node.connection.ask("SET", RECORD, STAMP + " " + "0" * 64)
        costs = dict([*uncontended(node, 1), *uncontended(node, BATCH), free_lock(node), contended(node, False), contended(node, True)])
        for beside, size in ((0, 1), (8, 1), (100, 1), (0, 100)):
            costs |= dict(shared(node, kind, beside, size) for kind in ("reader", "permit"))
        return costs | dict(parked(node) if "#parked#views" in script else []) | dict([without_script(node)])


def main() -> None:
    base = measure(script_of(sys.argv[1] if len(sys.argv) > 1 else "HEAD"))
    new = measure(script_of_working_tree())
    print(f"{'instructions for each':34}{'base':>9}{'now':>9}")
    for name, now in new.items():
        before = base.get(name, float("nan"))
        print(f"{name:34}{before:9.0f}{now:9.0f}{now / before - 1:+9.1%}")


if __name__ == "__main__":
    main()
