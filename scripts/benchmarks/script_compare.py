"""Runs the same random calls through two versions of the lock script, and stops at the first difference.

    python3 scripts/benchmarks/script_compare.py [BASE] [--new FILE] [--seed NUMBER] [--calls NUMBER]

BASE is a Git revision, HEAD by default, or a file with a whole script. It is compared with the working tree's script, or with FILE.
Each script has its own server. After each call, the replies, the stored values, their expiries and the received messages must be equal.
Needs Linux, a C compiler, and redis-server 7 or later.

The servers' clock stands still during a call, so the comparison needs no tolerance. For the same reason, it cannot show whether a script
reads the clock earlier or later within a call.
"""

import argparse
import io
import re
import socket
import struct
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from script_calls import REQUIRED, Call, Command, Generator, State
from script_cost import Connection, Reply, script_of, script_of_working_tree, server

# Redis takes the time for TIME and for expiries from this function. Its timers use the monotonic clock, which keeps running.
CLOCK_LIBRARY = """
#include <fcntl.h>
#include <stdlib.h>
#include <sys/time.h>
#include <unistd.h>
int gettimeofday(struct timeval *time, void *zone) {
    static int file = -1;
    long long micros;
    if (file < 0) file = open(getenv("CLOCK_FILE"), O_RDONLY);
    if (pread(file, &micros, sizeof micros, 0) != sizeof micros) abort();
    *time = (struct timeval){ micros / 1000000, micros % 1000000 };
    return 0;
}
"""
# SCAN deletes the expired keys, so that no key returns when the clock is set back.
READ_STATE = """
local state, keys = {}, redis.call('SCAN', 0, 'COUNT', 1000000)[2]
for i, key in ipairs(keys) do
  local value = redis.pcall('GET', key)
  if value.err then value = 'DUMP ' .. redis.call('DUMP', key) end
  state[i] = struct.pack('<ddd', #key, #value, redis.call('PEXPIRETIME', key)) .. key .. value
end
return table.concat(state)
"""
ROW_HEAD = struct.Struct("<ddd")
PLACE_IN_SCRIPT = re.compile(rb"(?<=user_script:)\d+|(?<=script: )[0-9a-f]{40}")
ERROR = b"error reply"
TIMEOUT_SECONDS = 30
CODES = {0: "done", 1: "notified", -1: "too late", -2: "missing", -3: "foreign", -4: "other incarnation", -5: "too early"}
REASONS = {1: "readers", 2: "reservation", 3: "permit", 4: "semaphore", 5: "lock", 6: "too many"}


class TolerantConnection(Connection):
    """Returns an error as a reply, without the script's digest and line numbers."""

    def read(self) -> Reply:
        if self.replies.peek(1).startswith(b"-"):
            return [ERROR, PLACE_IN_SCRIPT.sub(b"_", self.replies.readline()[1:-2])]
        return super().read()


@dataclass
class Result:
    reply: Reply
    state: State
    messages: list[Reply]


class Node:
    """A server with one script. Sending and receiving are separate steps, so that both servers work at the same time."""

    def __init__(self, directory: Path, script: str) -> None:
        self.caller, self.subscriber = TolerantConnection(directory / "socket"), Connection(directory / "socket")
        self.caller.socket.settimeout(TIMEOUT_SECONDS)
        self.digest = self.load(script)
        self.read_state: Command = ["EVALSHA", self.load(READ_STATE), "0"]

    def load(self, script: str) -> bytes:
        digest = self.subscriber.ask("SCRIPT", "LOAD", script)
        assert isinstance(digest, bytes)
        return digest

    def succeed(self, commands: Sequence[Command]) -> None:
        for command in commands:
            reply = self.caller.read()
            assert not is_error(reply), (command, reply)

    def receive_state(self) -> State:
        packed, state = self.caller.read(), State()
        assert isinstance(packed, bytes), packed
        rows = io.BytesIO(packed)
        while head := rows.read(ROW_HEAD.size):
            key_length, value_length, expiry = map(int, ROW_HEAD.unpack(head))
            key = rows.read(key_length).decode()
            state[key] = rows.read(value_length), expiry
        return state

    def messages_after(self, *commands: Command) -> list[Reply]:
        """Runs the subscriber's commands. Returns all that the subscriber has received."""
        self.subscriber.send(*commands, ["PING"])
        return list(iter(self.subscriber.read, [b"pong", b""]))

    def send(self, call: Call) -> None:
        evalsha: Command = ["EVALSHA", self.digest, str(len(call.keys)), *call.keys, *(r.encoded for r in call.requests), call.stamp]
        self.caller.send(*call.mode.enter, evalsha, *call.mode.leave, self.read_state)

    def receive(self, call: Call) -> Result:
        self.succeed(call.mode.enter)
        try:
            reply = self.caller.read()
        except TimeoutError:
            sys.exit(f"A script has not ended within {TIMEOUT_SECONDS} s: {call}")
        self.succeed(call.mode.leave)
        return Result(reply, self.receive_state(), self.messages_after())


def is_error(reply: Reply) -> bool:
    return isinstance(reply, list) and reply[:1] == [ERROR]


def set_clock(clock: BinaryIO, micros: int) -> None:
    clock.seek(0)
    clock.write(struct.pack("q", micros))


@contextmanager
def running(base: str, new: str, now: int) -> Iterator[tuple[BinaryIO, list[Node]]]:
    """Yields the file with the servers' time, and a node for each script."""
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/time", "wb", buffering=0) as clock:
        library = f"{directory}/clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, "-x", "c", "-"], input=CLOCK_LIBRARY, text=True, check=True)
        set_clock(clock, now)
        wrapper = ["env", f"LD_PRELOAD={library}", f"CLOCK_FILE={clock.name}"]
        with server(*wrapper) as first, server(*wrapper) as second:
            nodes = [Node(first, base), Node(second, new)]
            for node in nodes:
                assert node.caller.ask("TIME") == [b"%d" % part for part in divmod(now, 1_000_000)], "the server ignores the clock's file"
                node.messages_after(["SUBSCRIBE", "stay in subscriber mode"])
            yield clock, nodes


def kind_of_answer(operation: str, answer: Reply) -> str:
    match answer:
        case int():
            return CODES.get(answer, "counter")
        case bytes():
            return "error " + answer.decode().split()[0]
        case [b"q" | b"p" as tag, *_]:
            return "queued" if tag == b"q" else "parked"
        case [_, bytes(), int(reason), *_]:
            return "refused: " + REASONS[reason]
        case [_, bytes()]:
            return "refused"
        case [0 | 1, _]:
            return "done, with waiters"
    return "mark" if operation == "mark" else "counter and limit"


def labels(call: Call, result: Result) -> Iterator[tuple[str, str]]:
    """Yields what a call has covered, as headings and names."""
    yield "server modes", call.mode.name
    assert isinstance(result.reply, list)
    for index, request in enumerate(call.requests):
        yield "operations", request.operation
        yield from (("changes", change) for change in request.changes)
        yield "answers", "error of the whole call" if is_error(result.reply) else kind_of_answer(request.operation, result.reply[index])
    for message in result.messages:
        match message:
            case [*_, bytes(channel), bytes(text)]:
                yield "messages", ("inbox " if b"#client" in channel else "lock ") + (text[:1].decode() or "empty")


def print_difference(call: Call, before: State, base: Result, new: Result) -> None:
    print(f"server mode: {call.mode}\nkeys: {call.keys}\nstamp: {call.stamp!r}", *call.requests, "\nstate before:", sep="\n")
    for key in sorted(before):
        print(f"  {key!r}: {before[key]}")
    for name, result, other in (("base", base, new), ("new", new, base)):
        print(f"\n{name}:\n  reply: {result.reply!r}\n  messages: {result.messages}")
        for key in sorted({*before, *base.state, *new.state}):
            differs = result.state.get(key) != other.state.get(key)
            if differs or result.state.get(key) != before.get(key):
                print(f"{'!' if differs else ' '} {key!r}: {result.state.get(key)}")


def compare(base: str, new: str, generator: Generator, calls: int) -> Counter[tuple[str, str]]:
    """Returns how often each label has occurred. Exits at the first difference."""
    counts, state = Counter[tuple[str, str]](), State()
    with running(base, new, generator.now) as (clock, nodes):
        for number in range(1, calls + 1):
            writes, subscriptions = generator.advance(state)
            set_clock(clock, generator.now)
            for node in nodes:
                if subscriptions:
                    node.messages_after(*subscriptions)
                if writes:
                    node.caller.send(*writes, node.read_state)
                    node.succeed(writes)
                    state = node.receive_state()
            call = generator.call(state)
            for node in nodes:
                node.send(call)
            expected, result = (node.receive(call) for node in nodes)
            if result != expected:
                print(f"Call {number} differs, at the time {generator.now}.")
                print_difference(call, state, expected, result)
                sys.exit(1)
            counts.update(labels(call, result))
            state = result.state
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, usage=argparse.SUPPRESS)
    parser.add_argument("base", nargs="?", default="HEAD", metavar="BASE")
    parser.add_argument("--new", type=Path, metavar="FILE", help="the script to check, instead of the working tree's")
    parser.add_argument("--seed", type=int, default=1, metavar="NUMBER", help="default: %(default)s")
    parser.add_argument("--calls", type=int, default=50_000, metavar="NUMBER", help="default: %(default)s")
    options = parser.parse_args()
    base, new = script_of(options.base), options.new.read_text() if options.new else script_of_working_tree()

    # A replica needs a master's address. This port is reserved, and accepts no connection.
    with socket.socket() as absent_master:
        absent_master.bind(("127.0.0.1", 0))
        counts = compare(base, new, Generator(options.seed, absent_master.getsockname()[1]), options.calls)

    for heading in ("operations", "changes", "server modes", "answers", "messages"):
        print(f"{heading}:", ", ".join(f"{name} {count}" for (of, name), count in sorted(counts.items()) if of == heading), end="\n\n")
    if missing := [name for heading, names in REQUIRED.items() for name in names if not counts[heading, name]]:
        sys.exit(f"These never occurred, so use more calls: {', '.join(missing)}")
    print(f"No difference in {options.calls} calls with the seed {options.seed}.")


if __name__ == "__main__":
    main()
