"""Generates the random calls of script_compare.py, and what happens to a server between them.

The calls come in short scenarios. Each begins with an empty server, and has a few owners who compete for a few locks.
Choices depend on the stored state, so that holders release, woken waiters ask, and the clock stops right at an expiry.
Requests have the form that src/redis/scripts/lock.rs encodes. docs/design/encodings.md describes the stored values.
"""

import random
import re
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")
Command = Sequence[str | bytes]
# Each key's value, and its expiry in ms since 1970, or -1.
State = dict[str, tuple[bytes, int]]

# The letters of src/redis/scripts/names.rs. Both scripts must accept these bytes.
OPERATIONS = {
    "acquire": "a", "set": "s", "repair": "m", "acquire_shared": "A", "set_shared": "S", "repair_shared": "M", "extend": "e", "raise": "f",
    "release": "r", "hand_over": "h", "give_back": "b", "keep": "k", "change_queue": "q", "mark": "d", "proclaim": "t", "announce": "w",
}
ACQUIRE_CHANGES = {"wait": "e", "yield": "o", "park": "p", "wait_and_sweep": "E", "park_and_sweep": "P"}
DELETION_CHANGES = {"leave": "l", "leave_and_tell_backups": "y", "update": "u", "store_if_others_wait": "h", "restore": "b", "check": "c"}
CHANGES = ACQUIRE_CHANGES | DELETION_CHANGES
PARKED_ACTIONS = {"parked_remove": "1", "parked_execute": "2"}
REQUIRED = {"operations": OPERATIONS, "changes": CHANGES | PARKED_ACTIONS}

PREFIX = "quorlock:"
RECORD, TABLE = PREFIX + "#node", PREFIX + "#counters:1#views"
COUNTER, QUEUE, PARKED, TERM = "#fence", "#queue#views", "#parked#views", "#term"
# A backup of marks encodes the last two names. Two of the locks share a cell.
CELLS = {PREFIX + "lock-a": 0, PREFIX + "lock-%": 5, PREFIX + "lock-\n": 5}
MARK_INFIXES = ["", "#day:3#done", "#for:a#done", "#for:%23#done"]
CLIENTS = [f"a7{number:08x}" for number in range(6)]
INCARNATION, RUN_ID, VIEW_ID, ORIGIN = "1 " + "7" * 32, "c" * 40, 5_0000_0042, 77

# Times are in microseconds, unless their names end in "ms".
MS, SECOND, MINUTE, TEN_YEARS = 1000, 1_000_000, 60_000_000, 315_360_000_000_000
START = 1_800_000_000 * SECOND
STORED_TIME_MS = re.compile(rb"(?=(1800\d{9}))")

# Each theme has its owners' kinds (writer, reader, permit), and the operations that it adds to one of each.
WAITING = {"acquire": 40, "release": 14, "hand_over": 4, "give_back": 4, "keep": 2, "change_queue": 10}
THEMES = {
    "writers": ("w", WAITING),
    "parking": ("w", {"acquire": 60, "hand_over": 25}),
    "readers": ("rrw", WAITING | {"reserve": 6, "extend": 3}),
    "permits": ("p", WAITING | {"extend": 3}),
    "mixed": ("wrp", WAITING | {"reserve": 3, "extend": 5, "repair": 5}),
    "counters": ("wwwr", {"acquire": 25, "repair": 15, "raise": 25, "release": 15}),
    "marks": ("w", {"acquire": 10, "mark": 50, "proclaim": 10, "extend": 5}),
}
BASIC_OPERATIONS = ["acquire", "repair", "reserve", "extend", "raise", "release", "hand_over", "give_back", "keep", "change_queue", "mark",
                    "proclaim", "announce"]

SCRIPT_COMMANDS = ["get", "set", "del", "pttl", "pexpire", "incr", "incrby", "bitfield", "append", "publish", "time"]
OPTIONAL_KEYS = [COUNTER, QUEUE, PARKED, TERM, "#counters:1#views", "#client", "#done", "#marks:0#views", "#marks:1#views"]


@dataclass
class Mode:
    """A way in which a server refuses commands during one call."""

    name: str
    enter: Sequence[Command] = ()
    leave: Sequence[Command] = ()
    forbidden_suffix: str | None = None


@dataclass
class Request:
    lock: str
    operation: str
    changes: list[str]
    encoded: bytes
    other_keys: list[str]


@dataclass
class Call:
    mode: Mode
    keys: list[str]
    requests: list[Request]
    stamp: str


@dataclass
class Owner:
    token: str
    entry_id: str
    arrival: int
    kind: str
    permits: int
    turn: int
    inbox: str

    def entry(self) -> str:
        last_permit = self.permits - 1 if self.kind == "p" else 0
        return f" {self.entry_id}{self.arrival:016}{self.kind}{last_permit:02x}{self.turn:02}{self.inbox}"


def token_of(number: int, version: str = "7a70") -> str:
    return f"{number:08x}-0000-{version}-8000-000000000000"


def value_of(state: State, key: str) -> bytes:
    return state[key][0] if key in state else b""


def backup_number(mark_key: str) -> int:
    """Stands for the hash, so that marks share their backups."""
    return len(mark_key) % 2


def backup_key(mark_key: str) -> str:
    return f"{PREFIX}#marks:{backup_number(mark_key)}#views"


def setting(name: str, value: str) -> Mode:
    return Mode(name, [["CONFIG", "SET", name, value]], [["CONFIG", "SET", name, "0"]])


def restricted_user(name: str, rules: list[str], forbidden_suffix: str | None = None) -> Mode:
    enter = [["ACL", "SETUSER", "restricted", "reset", "on", "nopass", "+@all", *rules], ["AUTH", "restricted", ""]]
    return Mode(name, enter, [["AUTH", "default", ""]], forbidden_suffix)


def request_of(lock: str, operation: str, token: str, text: str, numbers: Sequence[int], *other_keys: str) -> Request:
    encoded = f"{OPERATIONS[operation]}{token}{text}\0".encode() + struct.pack(f"<{len(numbers)}d", *numbers)
    return Request(lock, operation, [], encoded, list(other_keys))


def add_change(request: Request, change: str, text: str = "") -> None:
    request.changes.append(change)
    request.encoded += ((CHANGES | PARKED_ACTIONS)[change] + text).encode()
    if change in CHANGES:
        request.other_keys.append(request.lock + QUEUE)
    if change.startswith("park"):
        request.other_keys.append(request.lock + PARKED)
    if change == "parked_execute":
        request.other_keys += [request.lock + COUNTER, TABLE]


class Dice(random.Random):
    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def one_of(self, *values: T) -> T:
        return self.choice(values)

    def mostly(self, usual: T, *others: T, probability: float = 0.85) -> T:
        return usual if self.chance(probability) else self.choice(others)

    def near(self, *limits: int) -> int:
        """Returns one of the limits, or a neighbour, to tell `<` from `<=`."""
        return self.choice(limits) + self.randint(-1, 1)


class Scenario:
    def __init__(self, dice: Dice, master_port: int) -> None:
        self.dice, self.master_port, self.now = dice, master_port, START + dice.randrange(1000) * MS
        self.theme = dice.choice([*THEMES, "parking"])
        kinds, weights = THEMES[self.theme]
        self.operations = BASIC_OPERATIONS + [name for name, weight in weights.items() for _ in range(weight)]
        self.locks = dice.sample(list(CELLS), dice.mostly(1, 2, 3))
        self.database = dice.mostly("", "@3", "@15")
        self.has_view, self.in_table, self.may_evict = dice.chance(0.2), dice.chance(0.8), dice.chance(0.7)
        self.permits = dice.one_of(1, 2, 2, 3, 3, 5, 17)
        count = dice.one_of(2, 3, 4, 6) if self.theme == "parking" else dice.one_of(2, 3, 5, 8, 14)
        self.owners = [self.new_owner(number, dice.choice(kinds)) for number in range(count)]
        self.damage_rate, self.refusal_rate = dice.one_of(0, 0.03, 0.1, 0.3), dice.one_of(0, 0.05, 0.2, 0.5)

    def new_owner(self, number: int, kind: str) -> Owner:
        dice = self.dice
        token, entry_id = token_of(number, dice.mostly("7a70", "7b10", "4a70")), f"{dice.choice(CLIENTS)}{number:06x}"
        permits = dice.mostly(self.permits, 1, 2, 4, 256)
        turn, inbox = dice.one_of(5, 5, 10, 30, 99), dice.mostly("+", "?", "-", probability=0.7)
        return Owner(token, entry_id, self.arrival(), kind, permits, turn, inbox)

    def arrival(self) -> int:
        return self.dice.mostly(self.now, START, self.now - self.dice.randrange(SECOND), probability=0.5)

    def record(self) -> str:
        view = f"\n1\n\n{ORIGIN} 0 open,node=? - @{VIEW_ID:016}" if self.has_view else ""
        return f"{INCARNATION} {START - MINUTE} {0:016} - {RUN_ID} -{view}"

    def stamp(self) -> str:
        dice = self.dice
        stamp = dice.mostly(INCARNATION, INCARNATION[:-1] + "8", probability=0.99) + self.database
        other_ids = [0, VIEW_ID + 1, VIEW_ID - 10**8, VIEW_ID + 10**8, VIEW_ID + 10**8]
        view_id = dice.mostly(VIEW_ID if self.has_view else 0, *other_ids)
        view = f" {view_id:016}{dice.mostly(ORIGIN, ORIGIN + 1, probability=0.95) if view_id else 0}"
        if dice.chance(0.1):
            return f"{stamp}{view} {dice.mostly(RUN_ID, 'd' * 40)}"
        return stamp + view if view_id else stamp

    def mode(self, used_keys: list[str]) -> Mode:
        dice = self.dice
        if not dice.chance(self.refusal_rate):
            return Mode("normal")
        suffix = dice.choice([suffix for suffix in OPTIONAL_KEYS for key in used_keys if key.endswith(suffix)] + ["#client"])
        other_keys = [f"~{PREFIX}lock-?", f"~{RECORD}", *(f"~*{other}" for other in OPTIONAL_KEYS if other != suffix)]
        match dice.randrange(14):
            case 0:
                return Mode("replica", [["REPLICAOF", "127.0.0.1", str(self.master_port)]], [["REPLICAOF", "NO", "ONE"]])
            case 1:
                return setting("maxmemory", "1")
            case 2:
                return setting("min-replicas-to-write", "1")
            case 3:
                return restricted_user("ACL channels", ["~*", dice.one_of("resetchannels", "&*#client*", f"&{PREFIX}lock-?#free*")])
            case 4 | 5 | 6:
                return restricted_user("ACL keys", ["&*", *other_keys, *dice.choice([[], [f"%R~*{suffix}"]])], suffix)
            case 7 | 8:
                command = dice.one_of("get", "set", "pttl")
                return restricted_user("ACL command for one key", ["~*", "&*", f"-{command}", f"(+{command} {' '.join(other_keys)})"])
        commands = dice.sample(SCRIPT_COMMANDS, dice.mostly(1, 2, 3))
        return restricted_user("ACL commands", ["~*", "&*", *(f"-{command}" for command in commands)])

    # What happens between calls.

    def advance_clock(self, state: State) -> None:
        dice = self.dice
        if dice.chance(0.07):
            times_ms = [expiry for _, expiry in state.values()]
            times_ms += [int(time) for value, _ in state.values() for time in STORED_TIME_MS.findall(value[:300])]
            if soon := sorted({time for time in times_ms if 0 < time * MS - self.now < 2 * MINUTE}):
                self.now = dice.near(dice.choice(soon[:3])) * MS
        elif dice.chance(0.03):
            self.now += dice.one_of(-2 * SECOND, -10 * MS, SECOND, SECOND, 5 * SECOND, MINUTE)
        else:
            self.now += dice.one_of(0, 1, 333, MS, MS, 2 * MS, 10 * MS, 10 * MS, 50 * MS)

    def subscriptions(self) -> list[Command]:
        """Chooses who listens. A pattern counts as a second subscriber of a channel."""
        dice, suffix = self.dice, "#free" + self.database
        alive = dice.one_of(1, 0.9, 0.7, 0.3)
        commands: list[Command] = [["UNSUBSCRIBE"], ["PUNSUBSCRIBE"], ["SUBSCRIBE", "stay in subscriber mode"]]
        commands += [["SUBSCRIBE", f"{PREFIX}{client}#client{suffix}"] for client in CLIENTS if dice.chance(alive)]
        for lock in self.locks:
            listeners = [["SUBSCRIBE", lock + suffix], ["PSUBSCRIBE", lock + suffix], ["SUBSCRIBE", f"{lock}#watchers#views{suffix}"]]
            commands += [command for command in listeners if dice.chance(0.5)]
        return commands

    def first_writes(self) -> list[Command]:
        dice, lock = self.dice, self.locks[0]
        writes: list[Command] = [["FLUSHALL"], ["SET", RECORD, self.record()]]
        writes += [["SET", f"{PREFIX}{client}#client", "1 - list", "PX", "9000"] for client in CLIENTS if dice.chance(0.5)]
        if dice.chance(0.04):
            writes.append(["SET", lock + QUEUE, self.queue(dice.near(1023, 1024)), "PX", "60000"])
        if self.theme == "readers" and dice.chance(0.25):
            writes.append(["SET", lock, self.group(dice.near(256, 256, 512), [dice.one_of("r", "r", "w")], 9000), "PX", "9000"])
        return writes

    def queue(self, length: int) -> str:
        dice = self.dice
        kinds = dice.one_of("w", THEMES[self.theme][0])
        waiters = [self.new_owner(100 + number, dice.choice(kinds)) for number in range(length)]
        lead = dice.one_of(0, SECOND)
        for waiter in waiters:
            waiter.arrival -= lead
        waiters.sort(key=lambda waiter: (waiter.arrival, waiter.entry_id))
        # A turn may belong to an entry that is gone.
        with_turn = waiters[: dice.one_of(0, 0, 1, 2, 5)] + dice.mostly([], [self.new_owner(99, "w")])
        turns = [f" {waiter.entry_id}{self.now // MS + dice.near(0, 50, 990)}{dice.randrange(3):03}" for waiter in with_turn]
        return "1" + "".join(turns) + ";" + "".join(waiter.entry() for waiter in waiters)

    def group(self, size: int, shares: list[str], *lives_ms: int) -> str:
        entries = (f" {token_of(100 + n)}:{self.dice.choice(shares)}:{self.now // MS + self.dice.near(*lives_ms)}" for n in range(size))
        return "v2 group" + "".join(entries)

    def counter(self) -> int:
        return self.dice.mostly(self.now, 2) + self.dice.near(0, MS, MS, 5 * SECOND, MINUTE, MINUTE, 100 * MINUTE, TEN_YEARS)

    def stored_values(self, lock: str) -> dict[str, list[str]]:
        """Returns values, valid or not, that another program or version may have stored in the keys of a lock."""
        dice, owner = self.dice, self.dice.choice(self.owners)
        mark = lock + dice.choice(MARK_INFIXES) + "#done"
        copies = [(self.now // MS + dice.near(0, 5000, 5000, 900_000), dice.choice(MARK_INFIXES)) for _ in range(dice.randrange(9))]
        name = lock.replace("%", "%25").replace("\n", "%0A")
        backup = "1" + "".join(f"\n{expiry} 2000:1000 {name}{infix.replace('%', '%25')}#done" for expiry, infix in copies)
        group = self.group(dice.randrange(4), dice.one_of(["r"], ["r", "w"], ["w"], ["0/2", "1/3", "4/5"], ["r", "0/1"]), 0, 100, 5000)
        queue = self.queue(dice.randrange(12))
        bad_entry = owner.entry()[:33] + dice.one_of("p-105+", "pzzxx-", "w00 5?", "x0005+")
        parked = f"1{owner.entry()}{self.record()}\0{0:016}{dice.choice('ae')}{owner.token}100\0"
        return {
            lock: [token_of(99), owner.token, "x" * 36, "y" * 50, "v3 group", group, group, group, group + " x:r:1"],
            lock + QUEUE: [queue, queue, queue, "2" + queue[1:], queue + "x", "1;" + bad_entry, f"1 {owner.entry_id}ff;{owner.entry()}"],
            lock + COUNTER: [str(self.counter()), str(self.counter()), str(self.counter()), "-5", "0", "1.5", str(2**63 - 1)],
            lock + PARKED: [parked, owner.token],
            lock + TERM: [f"{owner.token}{1:016}", owner.token + "a" * 16, "z" * 36 + "1" * 16, owner.token + "1"],
            mark: ["2000:1000", "2000:1000", "9000:1000", "0:1000", "5:0", "1" * 15 + ":1", "1" * 16 + ":1", "1:2:3"],
            backup_key(mark): [backup, backup, backup, "2" + backup[1:], backup + "\nx"],
            f"{PREFIX}{dice.choice(CLIENTS)}#client": ["1 - list"],
            TABLE: [""],
            RECORD: [self.record().replace(" - ", " + ", 1), self.record().replace(RUN_ID, "d" * 40), "2" + self.record()[1:]],
        }

    def damage(self, state: State) -> list[Command]:
        """Changes one key behind the script's back."""
        dice, lock = self.dice, self.dice.choice(self.locks)
        values = self.stored_values(lock)
        favourites = {"counters": [lock + COUNTER, TABLE], "parking": [lock + PARKED, lock + COUNTER, TABLE],
                      "marks": [key for key in values if key.endswith(("#done", TERM)) or "#marks:" in key]}
        key = dice.choice(favourites.get(self.theme, [lock, lock + QUEUE]) if dice.chance(0.6) else list(values))
        stored = value_of(state, key)
        writes: list[Command] = [["DEL", key]]
        match dice.randrange(10):
            case 0:
                return writes
            case 1:
                writes.append(dice.one_of(["HSET", key, "field", "1"], ["RPUSH", key, "item"]))
            case 2 if stored and not stored.startswith(b"DUMP "):
                writes.append(["SET", key, dice.one_of(stored, stored[: dice.randrange(len(stored))])])
            case 2:
                writes.append(["SET", key, dice.one_of("", "foreign")])
            case _ if key == TABLE:
                writes.append(["BITFIELD", key, "SET", "i64", f"#{CELLS[lock]}", str(self.counter() + dice.mostly(0, 2**53))])
            case _:
                writes.append(["SET", key, dice.choice(values[key])])
        if dice.chance(0.6):
            writes.append(["PEXPIRE", key, dice.one_of("1", "100", "5000", "900000")])
        return writes

    def damage_for_parked_requests(self, state: State) -> Iterator[Command]:
        """Cuts off a parked request, or makes its count fail. It is too short-lived to meet other damage often."""
        dice = self.dice
        for lock in self.locks:
            parked = value_of(state, lock + PARKED)
            if parked and dice.chance(0.08):
                yield ["SET", lock + PARKED, parked[: -dice.randint(1, 130)], "PX", "1200"]
            elif parked and dice.chance(0.05):
                key = dice.one_of(TABLE, lock + COUNTER)
                yield from (["DEL", key], ["RPUSH", key, "item"], ["PEXPIRE", key, "100"])

    # The requests.

    def call(self, state: State) -> Call:
        requests = [self.request(state) for _ in range(self.dice.mostly(1, 2, 2, 3, 8, probability=0.75))]
        others = [key for request in requests for key in request.other_keys]
        mode = self.mode(others)
        # The server refuses a whole call that declares a forbidden key.
        declared = [key for key in others if not (mode.forbidden_suffix and key.endswith(mode.forbidden_suffix))]
        return Call(mode, [*(request.lock for request in requests), RECORD, *declared], requests, self.stamp())

    def request(self, state: State) -> Request:
        dice = self.dice
        lock, operation = dice.choice(self.locks), dice.choice(self.operations)
        if lock + PARKED in state and dice.chance(0.4):
            operation = "hand_over"
        owner = self.choose_owner(operation, value_of(state, lock), value_of(state, lock + QUEUE))
        match operation:
            case "acquire" | "repair":
                return self.acquire(lock, operation, owner)
            case "reserve":
                return request_of(lock, "set_shared", owner.token, f"{self.ttl()} w!", [0, *self.window()])
            case "extend":
                return request_of(lock, operation, owner.token, self.ttl(), [dice.chance(0.3), *self.window(0.7)])
            case "raise":
                numbers = [self.counter(), CELLS[lock], self.counts_in_table(), dice.mostly(self.proposed_time(), 0)]
                return request_of(lock, operation, owner.token, "", numbers, lock + COUNTER, TABLE)
            case "mark":
                return self.mark(lock, owner, state)
            case "proclaim":
                return request_of(lock, operation, owner.token, self.ttl(), [0, dice.one_of(1, START)], lock + TERM)
            case "announce":
                return request_of(lock, operation, owner.token, dice.one_of("t", f"w{1:024x}050"), [0])
        return self.deletion(lock, operation, owner)

    def choose_owner(self, operation: str, holder: bytes, queue: bytes) -> Owner:
        dice = self.dice
        holders = [owner for owner in self.owners if owner.token.encode() in holder]
        at_front = [owner for owner in self.owners if owner.entry_id.encode() in queue[:80]]
        if operation in ("acquire", "reserve", "change_queue"):
            likely = dice.one_of(at_front, [owner for owner in self.owners if owner not in holders])
        else:
            likely = holders
        owner = dice.choice(likely if likely and dice.chance(0.85) else self.owners)
        if dice.chance(0.1):
            owner.arrival = self.arrival()
        if dice.chance(0.05):
            owner.inbox = dice.choice("++?-")
        return owner

    def ttl(self) -> str:
        return str(self.dice.one_of(1, 50, 300, 1000, 5000, 30_000, 30_000, self.dice.near(16_000)))

    def window(self, probability: float = 0.96) -> list[int]:
        """Returns the deadline, and the end of the restart guard."""
        dice = self.dice
        latest = dice.mostly(self.now + SECOND, dice.near(self.now), self.now + MS, probability=0.94)
        return [latest, dice.mostly(0, dice.near(self.now), self.now + SECOND, probability=probability)]

    def proposed_time(self) -> int:
        return self.now + self.dice.mostly(0, -300, 300, self.dice.near(-SECOND, SECOND), -MINUTE, 2 * MINUTE, probability=0.6)

    def counts_in_table(self) -> bool:
        return self.dice.mostly(self.in_table, not self.in_table)

    def acquire(self, lock: str, purpose: str, owner: Owner) -> Request:
        dice = self.dice
        operation, text = dice.mostly(purpose, "set"), self.ttl()
        if operation == "set":
            numbers, keys = [0, *self.window()], []
        else:
            least = dice.mostly(1, self.counter(), probability=0.3 if purpose == "repair" else 0.95)
            first_second, retention = dice.mostly(START - MINUTE, self.now + dice.near(0, 5000, SECOND, MINUTE)), dice.one_of(0, 100, 10**8)
            numbers = [least, *self.window(), self.proposed_time(), first_second, retention, CELLS[lock], self.counts_in_table()]
            keys = [lock + COUNTER, TABLE]
        if owner.kind != "w":
            operation += "_shared"
            text += " r" if owner.kind == "r" else f" {dice.randrange(owner.permits)}/{owner.permits}"
            text += "!" if purpose == "repair" or dice.chance(0.1) else ""
        request = request_of(lock, operation, owner.token, text, numbers, *keys)
        if purpose == "acquire" and dice.chance(0.4 if self.theme in ("counters", "marks") else 0.88):
            change = dice.mostly("park" if self.theme == "parking" else "wait", *ACQUIRE_CHANGES, probability=0.55)
            nonce_and_life = f"{dice.getrandbits(64):016x}{dice.mostly(1200, 1, 50)}" if change.startswith("park") else ""
            add_change(request, change, owner.entry() + nonce_and_life)
        return request

    def deletion(self, lock: str, operation: str, owner: Owner) -> Request:
        dice = self.dice
        if operation == "change_queue":
            request = request_of(lock, operation, owner.token, "", [0], lock + QUEUE)
        else:
            announcement = dice.one_of("", "f" + owner.token, "g" + owner.token, f"f{owner.token}{1:024x}")
            holder_kind = dice.mostly({"w": 1, "r": 2, "p": 3 + dice.randrange(owner.permits)}[owner.kind], 0)
            keep_ms = [dice.one_of(1, 50, 1000, 10**12)] if operation == "keep" else []
            request = request_of(lock, operation, owner.token, announcement, [holder_kind, *keep_ms], lock + QUEUE)
        if operation == "hand_over":
            add_change(request, dice.mostly("parked_execute", "parked_remove"))
        elif operation in ("keep", "give_back") and dice.chance(0.2):
            add_change(request, "parked_remove")
        if operation == "give_back":
            add_change(request, "restore", owner.entry())
        elif dice.chance(0.8):
            changes = [name for name in DELETION_CHANGES if name != "restore" or operation in ("keep", "change_queue")]
            change = dice.mostly("check" if operation == "change_queue" else "leave", *changes, probability=0.35)
            lacks_entry = change == "check" or (change == "leave_and_tell_backups" and dice.chance(0.5))
            add_change(request, change, "" if lacks_entry else owner.entry())
        return request

    def mark(self, lock: str, owner: Owner, state: State) -> Request:
        dice = self.dice
        infix = dice.choice(MARK_INFIXES + 3 * [infix for infix in MARK_INFIXES if f"{lock}{infix}#done" in state])
        key = f"{lock}{infix}#done"
        life_ms = dice.one_of(1, 100, 5000, dice.near(4000), 900_000)
        new_mark = [dice.near(2000, 9000), dice.mostly(1000, 500), life_ms, dice.near(2000, 9000, 50_000)] if dice.chance(0.6) else [0] * 4
        numbers = [0, *new_mark, backup_number(key), dice.mostly(self.may_evict, not self.may_evict)]
        return request_of(lock, "mark", owner.token, infix, numbers, key, backup_key(key))


class Generator:
    """Joins scenarios. `master_port` is a local port that a replica may try in vain."""

    def __init__(self, seed: int, master_port: int) -> None:
        self.dice, self.master_port, self.calls_left = Dice(seed), master_port, 0
        self.scenario = Scenario(self.dice, master_port)

    @property
    def now(self) -> int:
        return self.scenario.now

    def advance(self, state: State) -> tuple[list[Command], list[Command]]:
        """Moves the clock. Returns the writes, and the changes of subscriptions, that precede the next call."""
        dice = self.dice
        if self.calls_left == 0:
            self.scenario, self.calls_left = Scenario(dice, self.master_port), dice.randint(15, 70)
            return self.scenario.first_writes(), self.scenario.subscriptions()
        scenario = self.scenario
        scenario.advance_clock(state)
        writes = scenario.damage(state) if dice.chance(scenario.damage_rate) else []
        writes += scenario.damage_for_parked_requests(state)
        # Few requests get past a damaged record.
        if not value_of(state, RECORD).startswith(INCARNATION.encode()) and dice.chance(0.5):
            writes.append(["SET", RECORD, scenario.record()])
        return writes, scenario.subscriptions() if dice.chance(0.03) else []

    def call(self, state: State) -> Call:
        self.calls_left -= 1
        return self.scenario.call(state)
