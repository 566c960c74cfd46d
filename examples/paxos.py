"""A client for programs in Python: the standard library and the stock ssh, nothing else.

Copy this file beside your program. docs/use/python.md is the manual.

python/bundle.py generates it from the modules in python/paxos: make changes there. The client
for asyncio is only in that package.
"""

from __future__ import annotations

import atexit
import base64
import codecs
import collections
import contextlib
import errno
import fcntl
import fnmatch
import functools
import glob
import io
import itertools
import json
import math
import os
import re
import select
import shlex
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import types
import weakref
from typing import (Any, Callable, Coroutine, Dict, Generic, IO, Iterator, List, Mapping,
                    NamedTuple, Optional, Protocol, Sequence, TypeVar, Union, overload)

# ---- _errors.py ----
# The exceptions, and the one for each error code of a node.

# A node's hints are for the command line. These patterns turn them into hints for this client.
HINT_WORDS = [
    (r'["`]paxos list --keys-only["`]', "list(prefix)"),
    (r'["`]paxos watch --initial["`]', "watch(key, initial=True), or view(prefix)"),
    (r'["`]paxos lease grant (\d+)s["`]', r"lease(\1)"),
    (r'["`]?paxos (lock|elect) --show .*', "lock_info(name)"),
    (r"; --consistency local reads without it|, or read with --consistency local", ""),
    (r", or in parts: --limit N --after KEY", ", or by longer prefixes"),
    (r"--timeout\b", "client.timeout"),
    (r"--request-id\b", "request_id"),
    (r"--from-revision\b", "from_revision"),
    (r"--(wait|ttl|holders|lease)\b", r"\1="),
]


class Error(Exception):
    """A failed call. `code` is in docs/reference/cli.md, or "local", "closed" or "cancelled"."""

    code = "internal"

    def __init__(self, message: str, hint: str = "see docs/use/python.md",
                 revision: int | None = None) -> None:
        super().__init__(f"{message}; {hint}")
        self.revision = revision


class NotFound(Error):
    """The key does not exist."""
    code = "not_found"


class ConditionFailed(Error):
    """Another write was first. `revision` is that of the key now, None if it does not exist."""
    code = "condition_failed"


class NoQuorum(Error):
    """No node could serve the call in time. Nothing was written."""
    code = "no_quorum"


class Busy(Error):
    """The cluster has too much to do. Nothing was written."""
    code = "busy"


class NoSpace(Error):
    """There is no space for more data. Nothing was written; deletions work."""
    code = "no_space"


class Denied(Error):
    """The SSH key is refused, or has no right to do this. Nothing was written."""
    code = "denied"


class UnknownOutcome(Error):
    """The write may have been applied, or may still be. Repeat it with `request_id`."""
    code = "unknown_outcome"
    request_id: str


class Compacted(Error):
    """The history no longer has the revision. `revision` is the oldest that would work."""
    code = "compacted"


class NotAcquired(Error):
    """Another holds the lock, and the wait is over."""
    code = "not_acquired"


class Cancelled(NotAcquired):
    """The wait for a lock was ended by its `cancel`."""
    code = "cancelled"


class Lost(Error):
    """The lease ended while it waited for a lock."""
    code = "lost"


class Closed(Error):
    """The client was closed. Nothing was written."""
    code = "closed"


class LocalError(Error, OSError):
    """A failure on this machine, which says nothing about the cluster. Nothing was written."""
    code = "local"


class NoProgram(LocalError, FileNotFoundError):
    """There is no ssh."""


class SshError(LocalError):
    """ssh gave up before it reached a node. Its settings for another node may work."""


class NoListener(LocalError):
    """Nothing listens at the socket. The sidecar may be restarting."""


class NoHost(LocalError):
    """The ssh_config does not have the node. It may be half written."""


class SessionExpired(NoQuorum):
    """The cluster has dropped the session of the write. Nothing was written."""


def python_hint(hint: str) -> str:
    for pattern, words in HINT_WORDS:
        hint = re.sub(pattern, words, hint)
    return hint


def failure(code: str, *details: Any) -> Error:
    """The exception for a code. One without a class of its own is an `Error` with that code."""
    if code == "session_expired":
        return SessionExpired(*details)
    kinds = {kind.code: kind for kind in Error.__subclasses__()}
    error = kinds.get(code, Error)(*details)
    error.code = code
    return error


def local_error(action: str, cause: Exception) -> LocalError:
    error = LocalError(f"cannot {action}: {cause}", "check the limits and files of this process")
    error.errno = getattr(cause, "errno", None)
    return error


# ---- _values.py ----
# What calls take and return, and its form in commands and in JSON.

Text = Union[str, bytes]
Fields = Dict[str, Any]


class HasLeaseId:
    """A lease object. It is accepted wherever the id of a lease is."""

    id: str


LeaseOrId = Union[str, HasLeaseId]


class Entry(NamedTuple):
    """A key, its value, and the revision of its last change."""

    key: bytes
    value: bytes
    revision: int


class Event(NamedTuple):
    """A change. `type` is "put" or "delete"; `value` and `previous` may be None."""

    type: str
    key: bytes
    value: Optional[bytes]
    revision: int
    previous: Optional[bytes]


class Change(NamedTuple):
    """A past change. `login` is what a program on a node's host has claimed, and is unverified.

    `value` and `previous` are None unless values were asked for.
    """

    type: str
    key: bytes
    revision: int
    age_seconds: int
    user: str
    login: Optional[str]
    value: Optional[bytes]
    previous: Optional[bytes]


class History(NamedTuple):
    """Changes, the oldest first. Nothing is known of those before `first_revision`."""

    changes: List[Change]
    first_revision: int
    revision: int
    more: bool


class Claim(NamedTuple):
    """A holder of a lock, or a waiter. What the cluster does not know or show is None.

    `foreign` marks another key under `NAME/`: it blocks the lock although it does not ask for it.
    """

    key: bytes
    token: int
    lease: Optional[str]
    user: Optional[str]
    note: Optional[str]
    age_seconds: Optional[int]
    value: Optional[bytes]
    foreign: bool


class LockInfo(NamedTuple):
    """The holders of a lock, and its waiters in their order. A free lock has neither.

    The lists have the first 100 of them, and `total` counts all.
    """

    holders: List[Claim]
    waiters: List[Claim]
    total: int


def field(item: Fields, name: str) -> bytes | None:
    """A key or a value in an answer. What is not UTF-8 comes as base64."""
    if name in item:
        text: str = item[name]
        return text.encode()
    encoded = item.get(f"{name}_base64")
    return None if encoded is None else base64.b64decode(encoded)


def entry(item: Fields) -> Entry:
    """A key in an answer."""
    return Entry(field(item, "key") or b"", field(item, "value") or b"", item["revision"])


def change(item: Fields) -> Change:
    return Change(item["type"], field(item, "key") or b"", item["revision"], item["age_seconds"],
                  item["user"], item.get("login"), field(item, "value"),
                  field(item.get("previous", {}), "value"))


def claim(item: Fields) -> Claim:
    return Claim(field(item, "key") or b"", item["token"], item.get("lease"), item.get("user"),
                 item.get("note"), item.get("age_seconds"), field(item, "value"),
                 item.get("foreign", False))


def parse_answer(line: bytes) -> Fields:
    """The object in a line of a node. Raises the error that it reports."""
    answer: Fields = json.loads(line.decode())
    if "error" in answer:
        error = answer["error"]
        hint = python_hint(error["hint"])
        raise failure(error["code"], error["message"], hint, error.get("revision"))
    return answer


def lease_id(lease: LeaseOrId) -> str:
    return lease.id if isinstance(lease, HasLeaseId) else lease


def with_base64(value: Any) -> Any:
    """The same objects, with bytes in base64 under the name that says so, and leases as ids."""
    if isinstance(value, (list, tuple)):
        return [with_base64(one) for one in value]
    if not isinstance(value, dict):
        return lease_id(value)
    return dict((f"{name}_base64", base64.b64encode(one).decode()) if isinstance(one, bytes)
                else (name, with_base64(one)) for name, one in value.items())


def as_bytes(text: Text) -> bytes:
    """Text as UTF-8, and bytes as they are."""
    if not isinstance(text, (str, bytes, bytearray)):
        raise TypeError(f"a key, value or name is str or bytes, not {type(text).__name__}")
    return text.encode() if isinstance(text, str) else text


def quoted(word: Text) -> bytes:
    """A word of a command line. Its bytes need not be text."""
    text = as_bytes(word).decode(errors="surrogateescape")
    return shlex.quote(text).encode(errors="surrogateescape")


def enclosed(word: Text) -> bytes:
    """A word in one pair of quotes. A node refuses a line that was cut off inside of it."""
    data = word.encode() if isinstance(word, str) else word
    if b"'" not in data:
        return b"'%b'" % data
    return b'"%b"' % data.replace(b"\\", b"\\\\").replace(b'"', b'\\"')


# ---- _txn.py ----
# Builds the objects of a transaction's JSON form.


def given_fields(**fields: object) -> Fields:
    return {name: one for name, one in fields.items() if one is not None and one is not False}


class Compare:
    """The conditions of a transaction. A relation is "=", "!=", "<" or ">"."""

    @staticmethod
    def absent(key: Text) -> Fields:
        """The key does not exist."""
        return {"key": key, "absent": True}

    @staticmethod
    def exists(key: Text) -> Fields:
        """The key exists."""
        return {"key": key, "absent": False}

    @staticmethod
    def value(key: Text, relation: str, value: Text) -> Fields:
        """Compares the key's value."""
        return {"key": key, "is": relation, "value": value}

    @staticmethod
    def revision(key: Text, relation: str, revision: int) -> Fields:
        """Compares the revision of the key's last change, which is 0 if it does not exist."""
        return {"key": key, "is": relation, "revision": revision}

    @staticmethod
    def create_revision(key: Text, relation: str, revision: int) -> Fields:
        """Compares the revision at which the key was created."""
        return {"key": key, "is": relation, "create_revision": revision}

    @staticmethod
    def version(key: Text, relation: str, version: int) -> Fields:
        """Compares the number of writes since the key was created."""
        return {"key": key, "is": relation, "version": version}

    @staticmethod
    def lease(key: Text, relation: str, lease: LeaseOrId) -> Fields:
        """Compares the key's lease; "0" stands for none."""
        return {"key": key, "is": relation, "lease": lease_id(lease)}


class Op:
    """The operations of a transaction. With `previous`, a result has what the keys held."""

    @staticmethod
    def put(key: Text, value: Text, *, lease: LeaseOrId | None = None, ttl: float | None = None,
            previous: bool = False) -> Fields:
        """Writes a key, which may end with a lease or after `ttl` seconds."""
        return given_fields(op="put", key=key, value=value, prev=previous,
                            lease=None if lease is None else lease_id(lease),
                            ttl_seconds=None if ttl is None else math.ceil(ttl))

    @staticmethod
    def get(key: Text) -> Fields:
        """Reads a key. `items` of the result is empty if it does not exist."""
        return {"op": "get", "key": key}

    @staticmethod
    def list(prefix: Text, *, limit: int | None = None, keys_only: bool = False) -> Fields:
        """Reads the keys that start with the prefix."""
        return given_fields(op="get", prefix=prefix, limit=limit, keys_only=keys_only)

    @staticmethod
    def count(prefix: Text) -> Fields:
        """Counts the keys that start with the prefix."""
        return {"op": "get", "prefix": prefix, "count": True}

    @staticmethod
    def delete(key: Text, *, previous: bool = False) -> Fields:
        """Removes a key, if it exists."""
        return given_fields(op="delete", key=key, prev=previous)

    @staticmethod
    def delete_prefix(prefix: Text, *, previous: bool = False) -> Fields:
        """Removes the keys that start with the prefix, which must not be empty."""
        return given_fields(op="delete", prefix=prefix, prev=previous)

    @staticmethod
    def txn(compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = ()) -> Fields:
        """A transaction inside of another."""
        return {"op": "txn", "if": compares, "then": then, "else": otherwise}


# ---- _waiting.py ----
# The only part that differs between threads and asyncio: how to wait.
#
# All calls are coroutines that wait through a `Waiting`. This one blocks its thread and never
# suspends, so `run_blocking` needs no event loop.

T = TypeVar("T")

# An event cannot be waited for together with a socket, so it is read this often.
FLAG_SECONDS = 0.1


class Flag(Protocol):
    """An `Event` of threading, asyncio or multiprocessing."""

    def is_set(self) -> bool: ...


def check_cancel(cancel: Flag | None) -> None:
    if cancel is not None and cancel.is_set():
        raise Cancelled("the wait was cancelled", "the lock is not held")


class Wakeup:
    """Any thread sets it, and one caller waits for it."""

    def __init__(self) -> None:
        self._unset = threading.Lock()
        self._unset.acquire()

    def set(self) -> None:
        try:
            self._unset.release()
        except RuntimeError:
            pass  # It was set before.

    async def wait(self, seconds: float) -> None:
        self._unset.acquire(True, seconds)


class Waiting:
    def wakeup(self) -> Wakeup:
        return Wakeup()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def ready(self, stream: socket.socket, seconds: float, to_write: bool = False) -> None:
        wait_until_ready(stream, seconds, to_write)


BLOCKING = Waiting()


class Waiters:
    """Threads and tasks that wait for a state which another thread changes."""

    def __init__(self) -> None:
        self._wakeups: set[Wakeup] = set()

    def wake(self) -> None:
        for wakeup in self._wakeups.copy():
            wakeup.set()

    async def until(self, waiting: Waiting, holds: Callable[[], bool],
                    timeout: float | None) -> bool:
        """False if `timeout` seconds passed first."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            self._wakeups.add(wakeup := waiting.wakeup())
            try:
                if holds():
                    return True
                if (left := deadline - time.monotonic()) <= 0:
                    return False
                await wakeup.wait(min(left, 3600))
            finally:
                self._wakeups.discard(wakeup)


class Gate:
    """A fair semaphore for threads and tasks. It takes no lock, so signal handlers may use it."""

    def __init__(self, places: int) -> None:
        self._free = [None] * places
        self._queue: collections.OrderedDict[Wakeup, bool] = collections.OrderedDict()

    async def enter(self, waiting: Waiting, seconds: float) -> bool:
        """False if no place became free in time."""
        wakeup = waiting.wakeup()
        self._queue[wakeup] = True
        try:
            self._admit()
            if wakeup in self._queue:
                await wakeup.wait(seconds)
        except BaseException:
            if not self._queue.pop(wakeup, False):
                self.leave()
            raise
        return not self._queue.pop(wakeup, False)

    def leave(self) -> None:
        self._free.append(None)
        self._admit()

    def _admit(self) -> None:
        while self._queue and self._free:
            try:
                self._free.pop()
                self._queue.popitem(last=False)[0].set()
            except IndexError:
                pass  # Another thread took the place.
            except KeyError:
                self._free.append(None)


def wait_until_ready(stream: socket.socket, seconds: float, to_write: bool = False) -> None:
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(stream, select.POLLOUT if to_write else select.POLLIN)
        poll.poll(seconds * 1000)
    else:
        # eventlet removes poll. Its select, unlike the system's, takes descriptors above 1023.
        select.select([] if to_write else [stream], [stream] if to_write else [], [], seconds)


def run_blocking(call: Coroutine[Any, Any, T]) -> T:
    try:
        call.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    raise AssertionError("a blocking call was suspended")


def start_thread(name: str, target: Callable[..., object], *args: object) -> None:
    def run() -> None:
        try:
            target(*args)
        finally:
            # A green thread lives on in the child of a fork, where its end prints a traceback.
            if os.getpid() != parent and thread not in threading.enumerate():
                threading.Event().wait()

    parent, thread = os.getpid(), threading.Thread(target=run, name=f"paxos-{name}", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise local_error("start a thread", error) from error


# ---- _session.py ----
# The request ids of a client's writes.
#
# The cluster keeps a random id for minutes. So a client that writes often opens a session, and
# numbers its writes in it: the cluster then keeps only the outcomes of those under way.

# Writes with a random id before a session is opened. A short program needs none.
WRITES_BEFORE_SESSION = 16

# Numbers from the oldest write under way to the newest: half of what the cluster allows.
SPAN_MAX = 4096

# An idle session is not used again: half the time for which the cluster keeps it.
IDLE_SECONDS_MAX = 300


def random_id() -> str:
    return os.urandom(16).hex()


class Session:
    """Number 0 opens it. A client replaces one that is over."""

    def __init__(self) -> None:
        self.is_over = False
        self.under_way: set[int] = set()
        self._name = f"session-{random_id()}"
        self._next, self._oldest = -WRITES_BEFORE_SESSION, 0
        self._used = time.monotonic()
        self._numbering = threading.Lock()

    def begin(self) -> tuple[int, str] | None:
        """The number and the id of the next write; None if that needs a random id."""
        # It never waits, for a signal handler may write while its thread is here.
        if not self._numbering.acquire(False):
            return None
        try:
            now, number = time.monotonic(), self._next
            while self._oldest < number and self._oldest not in self.under_way:
                self._oldest += 1
            if now - self._used > IDLE_SECONDS_MAX:
                self.is_over = True
            if self.is_over or self._oldest == 0 < number or number - self._oldest >= SPAN_MAX:
                return None
            self._next, self._used = number + 1, now
            if number < 0:
                return None
            self.under_way.add(number)
            return number, f"{self._name}-{number}-{self._oldest}"
        finally:
            self._numbering.release()


# ---- _process.py ----
# What happens at a fork, and at the end of the interpreter.

# Held while descriptors are opened, so that a child of a fork knows all that it inherits.
FORK_LOCK = threading.RLock()
EXITING = threading.Event()


class ProcessBound:
    """Has connections or threads, which belong to the process that made them."""

    def _bind(self) -> None:
        with FORK_LOCK:
            BOUND.add(self)

    def _after_fork(self) -> None:
        """Runs in the child. It must leave alone what the parent goes on using."""

    def _at_exit(self) -> None:
        pass


BOUND: weakref.WeakSet[ProcessBound] = weakref.WeakSet()


def after_fork() -> None:
    FORK_LOCK.release()
    for bound in list(BOUND):
        bound._after_fork()


def at_exit() -> None:
    EXITING.set()
    with FORK_LOCK:
        remaining = list(BOUND)
    for bound in remaining:
        bound._at_exit()


os.register_at_fork(before=FORK_LOCK.acquire, after_in_parent=FORK_LOCK.release,
                    after_in_child=after_fork)
atexit.register(at_exit)


# ---- _config.py ----
# Finds the nodes in an ssh_config. How to reach them is left to ssh; see ssh_config(5).

INCLUDE_DEPTH_MAX = 16  # As in ssh, which reports a deeper one.
CONFIG_LINE = re.compile(r'\s*"?(\w+)"?(?:\s*=\s*|\s+)(.*)')
CONFIG_WORD = re.compile(r"""#.*|((?:"[^"]*"|'[^']*'|\\.|\S)+)""")
CONFIG_QUOTES = re.compile(r""""([^"]*)"|'([^']*)'|\\(["'\\ ])""")
# The name on a node's host certificate: NODE.CLUSTER.paxos.
NODE_ALIAS = re.compile(r".+\.([^.]+)\.paxos")

# The patterns of a `Host`. None stands for a `Match`, which only ssh can decide.
Condition = Optional[Sequence[str]]


class Setting(NamedTuple):
    keyword: str
    value: str
    # Of its block, and of the blocks around each Include that led to it.
    conditions: Sequence[Condition]


class SshConfig:
    """One reading of the file, and of those that it includes."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._stamps: dict[str, object] = {}
        self._settings: list[Setting] = []
        self._own: list[str] = []
        self._included: list[str] = []
        self._plain: set[str] = set()
        self._read(path, [], [])
        self.nodes = self._find_nodes()
        self.indirect = {node for node in self.nodes if self._hops(node)}

    def is_stale(self) -> bool:
        return any(file_stamp(path) != stamp for path, stamp in self._stamps.items())

    def certificates(self, node: str) -> list[str]:
        keys = [f"{one.value}-cert.pub" for one in self._of(node, "identityfile")]
        paths = [one.value for one in self._of(node, "certificatefile")] or keys
        return [os.path.expanduser(path.replace("%d", "~").replace("%%", "%")) for path in paths]

    def address(self, node: str) -> tuple[str, int] | None:
        """Where ssh connects to, if the way is direct and the file says so plainly."""
        host, port = self._first(node, "hostname"), self._first(node, "port")
        if node in self.indirect or not host or "%" in host.value:
            return None
        return (host.value, int(port.value)) if port and port.value.isdecimal() else None

    def _read(self, path: str, outer: Sequence[Condition], parents: Sequence[str]) -> None:
        self._stamps[path] = file_stamp(path)
        with open(path, encoding="utf-8-sig", errors="surrogateescape") as file:
            lines = [found for found in map(CONFIG_LINE.match, file) if found]
        conditions = outer
        for line in lines:
            keyword, words = line[1].lower(), config_words(line[2])
            if keyword == "host":
                conditions = [*outer, words]
                (self._included if parents else self._own).extend(
                    name for name in words
                    if re.fullmatch(r"[^-!*?][^*?]*", name) and may_apply(conditions, name))
                if line[0].startswith("Host ") and not parents:
                    self._plain.update(words[:1])
            elif keyword == "match":
                conditions = outer if words == ["all"] else [*outer, None]
            elif keyword == "include":
                for pattern in words:
                    self._include(pattern, conditions, [*parents, path])
            else:
                self._settings.append(Setting(keyword, " ".join(words), conditions))

    def _include(self, pattern: str, outer: Sequence[Condition], parents: Sequence[str]) -> None:
        pattern = os.path.join(os.path.expanduser("~/.ssh"), os.path.expanduser(pattern))
        folder = os.path.dirname(pattern)
        self._stamps[folder] = file_stamp(folder)  # It changes when a file is added.
        for path in sorted(glob.glob(pattern)):
            if path not in parents and len(parents) <= INCLUDE_DEPTH_MAX:
                with contextlib.suppress(OSError):
                    self._read(path, outer, parents)

    def _of(self, name: str, *keywords: str) -> list[Setting]:
        return [one for one in self._settings
                if one.keyword in keywords and may_apply(one.conditions, name)]

    def _first(self, name: str, keyword: str) -> Setting | None:
        return next((one for one in self._of(name, keyword) if None not in one.conditions), None)

    def _cluster(self, name: str) -> str | None:
        alias = self._first(name, "hostkeyalias")
        found = NODE_ALIAS.fullmatch(alias.value) if alias else None
        return found[1] if found else None

    def _hops(self, name: str) -> set[str]:
        """The words that may name a host on the way to this one; none if the way is direct."""
        words: set[str] = set()
        for proxy in self._of(name, "proxyjump", "proxycommand"):
            if proxy.value.lower() != "none":
                text = re.sub(r"[^\s,]*@|\s-J", " ", proxy.value.replace("%n", name))
                words.update(re.findall(r"[\w.+-]+", text), re.findall(r"\[(.*?)\]", text))
            if None not in proxy.conditions:
                break
        return words

    def _jumps(self, names: Sequence[str]) -> set[str]:
        jumps = {hop for name in names for hop in self._hops(name) if hop != name} & set(names)
        # In `Host bastion gate`, with one address, both names are the jump.
        addresses = [self._first(jump, "hostname") for jump in jumps]
        fixed = [one for one in addresses if one and "%" not in one.value
                 and one.conditions and "*" not in "".join(one.conditions[-1] or "")]
        return jumps | {name for name in names if self._first(name, "hostname") in fixed}

    def _find_nodes(self) -> list[str]:
        cluster = {name: self._cluster(name) for name in self._own + self._included}
        jumps = self._jumps(list(cluster))
        names = [name for name in cluster if cluster[name] or name not in jumps]
        # An included file may be a person's own, with hosts and clusters of all kinds.
        chosen = [name for name in names if name in self._own] or names
        plain = [name for name in chosen if name in self._plain]
        ours = next(filter(None, map(cluster.get, plain + chosen)), None)
        if not ours:
            return chosen
        # A plain `Host NAME` may be a node that is reached through its host's own sshd.
        return [name for name in names if cluster[name] == ours or name in self._plain]


def config_words(text: str) -> list[str]:
    return [CONFIG_QUOTES.sub(r"\1\2\3", word) for word in CONFIG_WORD.findall(text) if word]


def may_apply(conditions: Sequence[Condition], name: str) -> bool:
    for patterns in filter(None, conditions):
        hits = [one for one in patterns
                if fnmatch.fnmatchcase(name, one.lstrip("!").replace("[", "[[]"))]
        if not hits or any(one.startswith("!") for one in hits):
            return False
    return True


def file_stamp(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


# ---- _certificate.py ----
# Explains a refused login by the dates of a certificate, which ssh does not mention.

# The strings of each kind of public key, as in OpenSSH's PROTOCOL.certkeys and PROTOCOL.u2f.
KEY_STRINGS = {b"ssh-ed25519": 1, b"ssh-rsa": 2, b"ecdsa-sha2": 2, b"sk-ssh": 2, b"sk-ecdsa": 3}


def certificate_dates(text: bytes) -> tuple[int, ...]:
    data = io.BytesIO(base64.b64decode(text.split()[1]))

    def strings(count: int) -> list[bytes]:
        return [data.read(*struct.unpack(">I", data.read(4))) for _ in range(count)]

    kind, _nonce = strings(2)
    strings(KEY_STRINGS[b"-".join(kind.split(b"-")[:2])])
    data.read(12)  # The serial number and the type.
    strings(2)  # The id and the principals.
    return struct.unpack(">QQ", data.read(16))


def certificate_fault(path: str) -> str | None:
    """With a hint. None if the certificate is valid now, or cannot be read."""
    try:
        with open(path, "rb") as file:
            begins, ends = certificate_dates(file.readline())
    except (OSError, ValueError, LookupError, struct.error):
        return None
    if ends <= time.time():
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ends))
        return f"the certificate {path} expired at {date}: have it renewed"
    if time.time() < begins:
        return f"the certificate {path} is not valid yet: check the clocks"
    return None


# ---- _channel.py ----
# One command at a node, and the lines of its output: by an ssh, or by a local socket.

# What ssh says when it did not get as far as sending the command.
NOT_SENT = "connect to host|resolve hostname|banner exchange|verification failed"
# What it says when a connection breaks, and when this machine is at fault.
SSH_CUT = ("(?i)connection (closed|reset|timed out|refused)|closed by remote host|broken pipe|"
           "not responding|disconnect|kex_exchange|request failed|open failed")
SSH_LOCAL = ("Can't open user config|[Bb]ad configuration|Bad owner or permissions|"
             "No user exists|host key is known|Too many open files|error while loading shared")
# The exit statuses of an ssh that crashed, or of a script in its place that could not start it.
SSH_BROKEN = (1, 126, 127, -signal.SIGABRT, -signal.SIGBUS, -signal.SIGILL, -signal.SIGSEGV)

# The first value of an option counts, so these hold whatever the ssh_config says.
SSH_OPTIONS = ["-T", "-o", "ControlPath=none", "-o", "ServerAliveInterval=2",
               "-o", "LogLevel=INFO"]

SEND_FLAGS = getattr(socket, "MSG_NOSIGNAL", 0)
READ_BYTES = 1 << 16
ERROR_BYTES = 4096

# A piece on a local socket, as in src/wire/local.rs: its kind, its length, its bytes.
PIECE_HEADER = struct.Struct(">BI")
PIECE_BYTES_MAX = 1 << 20
COMMAND, STDIN, STDIN_END, STDOUT, STDERR, EXIT = 1, 2, 3, 17, 18, 19
SOCKET_PATH_MAX = 107


class Channel(ProcessBound):
    """Only its reader calls `close`. Any thread may call `stop`."""

    stream: socket.socket

    def __init__(self, node: str) -> None:
        self.node = node
        self.lines: collections.deque[bytes] = collections.deque()
        self.ended = False
        self.errors = b""
        self._partial = bytearray()

    async def next_line(self, waiting: Waiting, deadline: float) -> bytes | None:
        """None at the deadline, and when it has `ended`."""
        while not self.lines:
            left = deadline - time.monotonic()
            if self.ended or left <= 0:
                return None
            await self._wait(waiting, min(left, 3600))
            self.receive()
        return self.lines.popleft()

    def receive(self) -> None:
        try:
            data = self.stream.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._take(data)
        else:
            self.ended = True

    async def succeeded(self, waiting: Waiting) -> bool:
        """Whether the command, which has ended, exited with 0."""
        raise NotImplementedError

    def failure(self, lost: type[Error], unsent: bool = False) -> Error:
        """Why it ended without an answer; `lost` if the node may have got the command."""
        reason = self.errors.decode(errors="replace").strip() or "the connection was closed"
        return lost(f"{self.node} gave no answer: {reason}")

    def stop(self) -> None:
        """Ends the command and wakes the reader. It takes no lock, so finalizers may call it."""
        with contextlib.suppress(OSError):
            self.stream.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.stop()
        self._close_descriptors()

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        await waiting.ready(self.stream, seconds)

    def _take(self, data: bytes) -> None:
        *whole, rest = data.split(b"\n")
        if whole and self._partial:
            whole[0] = bytes(self._partial) + whole[0]
            self._partial.clear()
        self._partial += rest
        self.lines.extend(whole)

    def _close_descriptors(self) -> None:
        self.ended = True
        self.stream.close()

    def _after_fork(self) -> None:
        self._close_descriptors()


class SshChannel(Channel):
    """Without `stdin`, what is sent to `stream` is the command's input."""

    def __init__(self, node: str, options: Sequence[str], folder: str | None, command: bytes,
                 stdin: bytes | None, certificates: Sequence[str]) -> None:
        super().__init__(node)
        self._certificates = [os.path.join(folder or "", path) for path in certificates]
        self._drained = 0.0
        try:
            with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
                self.stream, output = socket_pair(ours, theirs)
                self._stderr, stderr = socket_pair(ours, theirs)
                given = output if stdin is None else theirs.enter_context(input_file(stdin))
                # In a session of its own it outlives a Ctrl-C, so locks can still be released.
                self._ssh = subprocess.Popen(
                    ["ssh", *SSH_OPTIONS, *options, node, command], stdin=given.fileno(),
                    stdout=output.fileno(), stderr=stderr.fileno(), start_new_session=True,
                    cwd=folder if folder and os.access(folder, os.X_OK) else None)
                kill_at_hangup(stderr, self._ssh.pid)
                self._bind()
                ours.pop_all()
        except OSError as error:
            if error.errno == errno.ENOENT and error.filename == "ssh":
                raise NoProgram("there is no ssh in PATH", "install OpenSSH's client") from error
            raise local_error("start ssh", error) from error

    def receive(self) -> None:
        super().receive()
        now = time.monotonic()
        if self.ended or now > self._drained + 1:
            self._drained = now
            with contextlib.suppress(OSError):
                said = self._stderr.recv(1 << 18)
                self.errors = (self.errors + said)[-ERROR_BYTES:]

    async def succeeded(self, waiting: Waiting) -> bool:
        deadline = time.monotonic() + 2
        while self._ssh.poll() is None and time.monotonic() < deadline:
            await waiting.sleep(0.002)
        self.receive()
        # Every status reads as 0 in a program that reaps all children itself.
        return self._ssh.returncode == 0 and not re.search(SSH_CUT.encode(), self.errors)

    def failure(self, lost: type[Error], unsent: bool = False) -> Error:
        reason = self.errors.decode(errors="replace").strip()
        is_local = re.search(SSH_LOCAL, reason)
        if not is_local and re.search(NOT_SENT, reason):
            return super().failure(NoQuorum)
        if not is_local and re.search(r"Permission denied \(", reason):
            faults = filter(None, map(certificate_fault, self._certificates))
            return Denied(f"the login for {self.node} was refused: {reason}",
                          next(faults, "check the key and the certificate in the ssh_config"))
        status = self._ssh.returncode
        if status in SSH_BROKEN and (unsent or lost is NoQuorum):
            return SshError(f"ssh ended with status {status}: {reason or 'no message'}",
                            "check the ssh in PATH")
        if is_local or (unsent and reason and not re.search(SSH_CUT, reason)):
            return SshError(f"ssh to {self.node} failed: {reason}", "check the ssh_config")
        return super().failure(lost)

    def stop(self) -> None:
        if self._ssh.poll() is None:
            with contextlib.suppress(OSError):
                os.killpg(self._ssh.pid, signal.SIGKILL)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._ssh.wait(1)
        super().stop()

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        self._stderr.close()

    def _after_fork(self) -> None:
        super()._after_fork()
        self._ssh.returncode = 255  # It is not a child of this process.

    def _at_exit(self) -> None:
        self.stop()


class SocketChannel(Channel):
    """The end of the input is a piece of its own, so a cut is never taken for it."""

    def __init__(self, path: str, command: bytes, stdin: bytes) -> None:
        super().__init__(path)
        if len(command) > PIECE_BYTES_MAX:
            error = Error("the command is longer than 1 MiB", "see docs/reference/limits.md")
            error.code = "too_large"
            raise error
        pieces = [(STDIN, stdin[at:at + READ_BYTES]) for at in range(0, len(stdin), READ_BYTES)]
        self._unsent = memoryview(b"".join(
            PIECE_HEADER.pack(kind, len(data)) + data
            for kind, data in [(COMMAND, command), *pieces, (STDIN_END, b"")]))
        self._unread = bytearray()
        self._status: int | None = None
        try:
            with FORK_LOCK, contextlib.ExitStack() as ours:
                self.stream = ours.enter_context(socket.socket(socket.AF_UNIX))
                self.stream.setblocking(False)
                connect_unix(self.stream, path)
                self._bind()
                ours.pop_all()
        except PermissionError as error:
            raise Denied(f"this user may not open {path}", "see the sidecar's `access`") from error
        except (FileNotFoundError, ConnectionRefusedError) as error:
            raise NoListener(f"nothing listens at {path}", "start the sidecar") from error
        except BlockingIOError as error:
            raise Busy(f"too many programs wait at {path}", "try again") from error
        except OSError as error:
            raise local_error(f"connect to {path}", error) from error

    async def succeeded(self, waiting: Waiting) -> bool:
        return self._status == 0

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        if self._unsent:
            try:
                self._unsent = self._unsent[self.stream.send(self._unsent, SEND_FLAGS):]
            except BlockingIOError:
                pass
            except OSError:
                self._unsent = memoryview(b"")  # A refusal may wait to be read.
        await waiting.ready(self.stream, seconds, to_write=bool(self._unsent))

    def _take(self, data: bytes) -> None:
        self._unread += data
        while len(self._unread) >= PIECE_HEADER.size:
            kind, length = PIECE_HEADER.unpack_from(self._unread)
            end = PIECE_HEADER.size + length
            if len(self._unread) < end:
                return
            piece = bytes(self._unread[PIECE_HEADER.size:end])
            del self._unread[:end]
            if kind == STDOUT:
                super()._take(piece)
            elif kind == STDERR:
                self.errors = (self.errors + piece)[-ERROR_BYTES:]
            else:
                self._status, self.ended = piece[0] if kind == EXIT and piece else None, True


def socket_pair(ours: contextlib.ExitStack,
                theirs: contextlib.ExitStack) -> Sequence[socket.socket]:
    """Our end never blocks. MSG_DONTWAIT would not do: gevent and eventlet wait in spite of it."""
    near, far = socket.socketpair()
    ours.enter_context(near).setblocking(False)
    os.set_blocking(theirs.enter_context(far).fileno(), True)
    return near, far


def input_file(data: bytes) -> IO[bytes]:
    """Not a pipe: if this process died while it wrote, the node would take a part for the whole."""
    if not data:
        return open(os.devnull, "rb")
    file: IO[bytes]
    try:
        file = open(os.memfd_create("paxos"), "w+b")
    except (AttributeError, OSError):
        file = tempfile.TemporaryFile()
    file.write(data)
    file.seek(0)
    return file


def kill_at_hangup(end: socket.socket, group: int) -> None:
    """Has Linux kill a process group when the other end closes, as it does at any death of ours.

    Nothing is ever sent to this end, so the hangup is the only event that it reports.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            fcntl.fcntl(end, fcntl.F_SETOWN, -group)
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(end, fcntl.F_SETFL, fcntl.fcntl(end, fcntl.F_GETFL) | os.O_ASYNC)


def connect_unix(stream: socket.socket, path: str) -> None:
    if len(os.fsencode(path)) <= SOCKET_PATH_MAX or sys.platform != "linux":
        stream.connect(path)
        return
    folder = os.open(os.path.dirname(path), os.O_PATH)
    try:
        stream.connect(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
    finally:
        os.close(folder)


# ---- _link.py ----
# A long-lived `paxos batch`, on which the calls of all threads are pipelined.

BATCH_COMMAND = b"paxos batch --raw --window=1024"
BATCH_LINE_MAX = (2 << 20) + (60 << 10)
ID_PREFIX = b'{"id":"'

# How much longer than its own timeout a node may take to answer.
GRACE_SECONDS = 0.5


class Link:
    """Callers write their own lines, and one thread reads the answers.

    No caller waits for a lock here, so a signal handler or a finalizer cannot deadlock.
    """

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.node = channel.node
        self.is_usable = True
        self.is_open = self.was_asked = self._has_ended = False
        self.started = self._active = time.monotonic()
        self._ids = itertools.count(1)
        self._callers: dict[bytes, Wakeup] = {}
        self._answers: dict[bytes, bytes] = {}
        self._unsent: collections.deque[bytes] = collections.deque()
        self._writing = threading.Lock()
        try:
            # No call is sent before this is answered: until then a failure has a known outcome.
            self._send(b"@0 version\n")
            start_thread("answers", self._read)
        except BaseException:
            channel.close()
            raise

    async def ask(self, waiting: Waiting, line: bytes, limit: float, deadline: float,
                  lost: type[Error]) -> Fields:
        """Waits until the node was silent for `limit`, at most until the deadline."""
        name, started, is_sent = b"%d" % next(self._ids), time.monotonic(), False
        try:
            while True:
                wakeup = self._callers[name] = waiting.wakeup()
                has_ended = self._has_ended
                if name in self._answers:
                    return parse_answer(self._answers[name])
                if has_ended:
                    raise self.channel.failure(lost if is_sent else NoQuorum, not self.is_open)
                if self.is_open and not is_sent:
                    is_sent = self.was_asked = True
                    self._send(b"@%b %b\n" % (name, line))
                end = min(max(started, self._active) + limit, max(deadline, started + limit))
                left = end + GRACE_SECONDS - time.monotonic()
                if left <= 0:
                    self.is_usable = False
                    kind = lost if is_sent else NoQuorum
                    raise kind(f"{self.node} did not answer in {limit:.1f} s")
                await wakeup.wait(left)
        finally:
            self._callers.pop(name, None)
            self._answers.pop(name, None)
            if not self.is_usable:
                self.retire()

    def retire(self) -> None:
        """Takes no more calls, and ends when those in flight have."""
        self.is_usable = False
        if not self._callers:
            self.channel.stop()

    def _send(self, line: bytes) -> None:
        self._unsent.append(line)
        try:
            self._flush()
        except BaseException as error:
            # A part of a line may be out, and nothing must follow it.
            self.is_usable = False
            self.channel.stop()
            if not isinstance(error, (OSError, Error)):
                raise

    def _flush(self) -> None:
        while self._unsent and self._writing.acquire(False):
            data = b"".join([self._unsent.popleft() for _ in range(len(self._unsent))])
            try:
                sent = self.channel.stream.send(data, SEND_FLAGS)
            except BlockingIOError:
                sent = 0
            if sent < len(data):
                start_thread("sender", self._send_rest, memoryview(data)[sent:])
                return
            self._writing.release()

    def _send_rest(self, rest: memoryview) -> None:
        try:
            while rest:
                wait_until_ready(self.channel.stream, 1, to_write=True)
                try:
                    rest = rest[self.channel.stream.send(rest, SEND_FLAGS):]
                    self._active = time.monotonic()
                except BlockingIOError:
                    pass
        except (OSError, ValueError):
            self.channel.stop()
            return
        self._writing.release()
        self._send(b"")

    def _read(self) -> None:
        channel, start = self.channel, len(ID_PREFIX)
        try:
            while not channel.ended:
                with contextlib.suppress(OSError):  # Under eventlet, in the child of a fork.
                    wait_until_ready(channel.stream, 60)
                channel.receive()
                self._active = time.monotonic()
                while channel.lines:
                    line = channel.lines.popleft()
                    if not line.startswith(ID_PREFIX):
                        continue
                    name = line[start:line.find(b'"', start)]
                    if name in self._callers:
                        self._deliver(name, line)
                    elif not self.is_open:
                        self.is_open = True
                        self._wake_all()
        finally:
            self.is_usable = False
            channel.stop()
            # A sender must not find its descriptor reused.
            self._writing.acquire(True, 0.1)
            channel.close()
            self._has_ended = True
            self._wake_all()

    def _deliver(self, name: bytes, line: bytes) -> None:
        self._answers[name] = line
        wakeup = self._callers.get(name)
        if wakeup:
            wakeup.set()
        else:
            self._answers.pop(name, None)

    def _wake_all(self) -> None:
        for wakeup in self._callers.copy().values():
            wakeup.set()


# ---- _probe.py ----
# Finds the hosts that drop this client's packets. ssh would wait for them for whole seconds.

# After this time without an answer the next node is preferred. A kernel accepts a connection
# however busy the node is.
SILENT_SECONDS = 0.2
# Its probe begins earlier, so that the answer is there by then.
NEXT_PROBE_SECONDS = 0.04
# A node that has failed before waits for the others this long: they may only be far away.
DISTANT_SECONDS = 0.6
PROBE_SECONDS_MAX = 2
PROBE_POLL_SECONDS = 0.005

# A probe's thread would import it, and the child of a fork at that moment could look up no name.
codecs.lookup("idna")


class Probe:
    """One attempt to connect. All but silence counts as an answer, which ssh can then report."""

    def __init__(self, address: tuple[str, int] | None) -> None:
        self.has_answer = address is None
        self._started = time.monotonic()
        try:
            if address:
                start_thread("probe", self._connect, address)
        except LocalError:
            self.has_answer = True

    def age(self) -> float:
        return time.monotonic() - self._started

    def _connect(self, address: tuple[str, int]) -> None:
        try:
            socket.create_connection(address, PROBE_SECONDS_MAX).close()
        except socket.timeout:
            return
        except (OSError, ValueError, OverflowError):
            pass
        self.has_answer = True


# ---- _cluster.py ----
# The state of a client: its nodes, its connections, and what `close` has to end.

FilePath = Union[str, "os.PathLike[str]"]

# Renewals have a connection of their own, so they never wait behind other calls.
CALLS, RENEWALS = "calls", "renewals"

# Calls that take a connection each, at a time. More would use up the descriptors of this process.
OWN_CONNECTIONS_MAX = 64

# The least time for which one node is tried.
NODE_SECONDS_MIN = 2
# The least time to connect through a jump or a program, which includes a login there.
INDIRECT_SECONDS_MIN = 10


class BaseClient(ProcessBound):
    """What the clients for threads and for asyncio share."""

    def __init__(self, ssh_config: FilePath | None = None, timeout: float = 5, *,
                 socket: FilePath | None = None) -> None:
        """Takes an ssh_config or the socket of a sidecar. The first call connects."""
        self._closing = self._closed = False
        self._forget_all()
        try:
            self._folder: str | None = os.getcwd()
        except OSError:
            self._folder = None
        self._is_local = socket is not None
        self.options: list[str] = []
        self._config: SshConfig | None = None
        if socket is not None and ssh_config is None:
            self.nodes = collections.deque([self._absolute(socket)])
        elif ssh_config is not None and socket is None:
            self._config = SshConfig(self._absolute(ssh_config))
            self.nodes = collections.deque(self._config.nodes)
            self._listed = self._config.nodes
            self.options = ["-F", self._config.path, "-o", "BatchMode=yes"]
        else:
            raise TypeError("a client takes either an ssh_config or a socket")
        self.timeout = min(timeout, 60)  # The cluster keeps request ids for two minutes.
        self._bind()

    @functools.cached_property
    def sockets(self) -> tempfile.TemporaryDirectory[str]:
        """A temporary folder, for programs that use this attribute. The client needs none."""
        return tempfile.TemporaryDirectory(prefix="paxos-")

    def __del__(self) -> None:
        for link in getattr(self, "_links", {}).values():
            link.retire()

    def _absolute(self, path: FilePath) -> str:
        return os.path.join(self._folder or "", os.fsdecode(path))

    def _forget_all(self) -> None:
        self._mutex = threading.RLock()
        self._gate = Gate(OWN_CONNECTIONS_MAX)
        self._session = Session()
        self._left: set[str] = set()
        self._probes: dict[str, Probe] = {}
        self._chosen: str | None = None
        self._links: dict[tuple[str, str], Link] = {}
        self._channels: weakref.WeakSet[Channel] = weakref.WeakSet()
        self._leases: set[BaseLease] = set()

    def _after_fork(self) -> None:
        self._forget_all()

    def _first_node(self) -> str:
        if self._closed:
            raise Closed("the client is closed", "make a new one")
        self._follow_config()
        if not self.nodes:
            raise LocalError("the ssh_config has no Host", "use the one that paxos-ctl writes")
        return self.nodes[0]

    def _reachable_node(self) -> str | None:
        """The first node whose host answers, or the first of all. None while that is open."""
        first = self._first_node()
        if first == self._chosen or not self._config or len(self.nodes) == 1:
            return first
        with self._mutex:
            nodes, probes = list(self.nodes), self._probes
            for place, node in enumerate(nodes):
                if node not in probes:
                    probes[node] = Probe(self._config.address(node))
                if probes[node].has_answer:
                    wait = DISTANT_SECONDS if node in self._left else SILENT_SECONDS
                    if place and probes[nodes[place - 1]].age() < wait:
                        return None
                    self.nodes.rotate(-place)
                    break
                # All may be far away, so the last one gets more time.
                patience = 2 * SILENT_SECONDS if node == nodes[-1] else NEXT_PROBE_SECONDS
                if probes[node].age() < patience:
                    return None
            self._chosen, self._probes = self.nodes[0], {}
            return self._chosen

    def _follow_config(self) -> None:
        """Adds and removes what the file did, and so keeps the order that `nodes` has."""
        if not self._config or not self._config.is_stale():
            return
        with self._mutex, contextlib.suppress(OSError):  # ssh reports an unreadable file.
            self._config = SshConfig(self._config.path)
            before, self._listed = self._listed, self._config.nodes or self._listed
            self.nodes.extend([node for node in self._listed if node not in before])
            for node in set(before).difference(self._listed).intersection(self.nodes):
                self.nodes.remove(node)

    def _is_indirect(self, node: str) -> bool:
        return self._config is not None and node in self._config.indirect

    def _seconds_per_node(self) -> float:
        return max(self.timeout / len(self.nodes), NODE_SECONDS_MIN)

    def _seconds_to_connect(self, node: str) -> int:
        if self._is_indirect(node):
            return math.ceil(max(self.timeout, INDIRECT_SECONDS_MIN))
        # A dead node is left soon. If all were, the way may be slow.
        return math.ceil(self._seconds_per_node()) if node in self._left else NODE_SECONDS_MIN

    def _leave(self, node: str) -> None:
        """Moves on from a node that failed: once, however many threads saw it fail."""
        with self._mutex:
            if self.nodes and self.nodes[0] == node:
                self.nodes.rotate(-1)
                self._left.add(node)

    def _open(self, node: str, command: bytes, stdin: bytes | None) -> Channel:
        with self._mutex:
            self._first_node()
            channel: Channel
            if not self._config:
                channel = SocketChannel(node, command, stdin or b"")
            elif node in self.nodes and (self._config.nodes or not self._listed):
                options = [*self.options, "-o", f"ConnectTimeout={self._seconds_to_connect(node)}"]
                channel = SshChannel(node, options, self._folder, command, stdin,
                                     self._config.certificates(node))
            else:
                # ssh would look the name up in the DNS.
                raise NoHost(f"the ssh_config no longer has {node}", "write the file again")
            self._channels.add(channel)
            return channel

    def _link(self, lane: str, node: str) -> Link | None:
        """None where each call takes a channel: a socket's are cheap, and need no thread."""
        if self._is_local or EXITING.is_set():
            return None
        link = self._links.get((lane, node))
        if link and link.is_usable and link.is_open:
            return link
        with self._mutex:
            self._retire(lane, lambda old: not old.is_usable or not self._is_awaited(old, node))
            if (lane, node) not in self._links:
                channel = self._open(node, BATCH_COMMAND, None)
                try:
                    self._links[lane, node] = Link(channel)
                except LocalError:
                    return None
            return self._links.get((lane, node))

    def _is_awaited(self, link: Link, node: str) -> bool:
        """A slow way goes on connecting while the next node is tried, and for the next call."""
        if link.was_asked or not self._is_indirect(link.node):
            return link.node == node
        # ssh limits the time until the node's first word. The login gets as much again.
        limit = 2 * self._seconds_to_connect(link.node)
        return link.is_open or time.monotonic() < link.started + limit

    def _first_open(self, lane: str) -> Link | None:
        """Settles on the connection that was made first, and gives up the others."""
        with self._mutex:
            for (its_lane, node), link in self._links.copy().items():
                if its_lane == lane and link.is_open and link.is_usable and node in self.nodes:
                    self.nodes.rotate(-self.nodes.index(node))
                    self._retire(lane, lambda other: other is not link)
                    return link
        return None

    def _retire(self, lane: str, is_over: Callable[[Link], bool]) -> None:
        for place, link in self._links.copy().items():
            if place[0] == lane and is_over(link):
                self._links.pop(place, link).retire()

    def _disconnect(self) -> None:
        with self._mutex:
            self._closed = True
            self._links.clear()
            channels = list(self._channels)
        for channel in channels:
            channel.stop()


# ---- _requests.py ----
# Sends a request to one node after the other, until one has an answer or the time is up.

# After these, another node or a later attempt may succeed.
RETRIED = (NoQuorum, Busy, UnknownOutcome, SshError, NoListener, NoHost)

# A longer last operand goes to the standard input of a command of its own.
OPERAND_BYTES_MAX = 8192


class Request:
    """The words of a command. `data` is a last operand that may also be standard input."""

    def __init__(self, verb: str, operands: Sequence[Text], flags: Sequence[Text] = (),
                 data: bytes | None = None) -> None:
        self.verb = verb.encode()
        # Operands come last, so a line that was cut between two words lacks one.
        self.words = b" ".join([*map(enclosed, flags), b"--", *map(enclosed, operands)])
        self.data = data

    def line(self, timeout: float) -> bytes | None:
        """As a line of a batch, if it can be one."""
        line = b"%b --timeout=%.2f %b" % (self.verb, timeout, self.words)
        if self.data is not None:
            line += b" " + enclosed(self.data)
        return None if b"\n" in line or len(line) > BATCH_LINE_MAX or self.data == b"-" else line

    def open(self, client: BaseClient, node: str, timeout: float, stdin: bytes = b"") -> Channel:
        """Starts it as a command of its own."""
        command = b"paxos %b -ojson --timeout=%.2f %b" % (self.verb, timeout, self.words)
        if self.data is not None:
            if len(self.data) > OPERAND_BYTES_MAX or b"\0" in self.data or self.data == b"-":
                command, stdin = command + b" -", self.data
            else:
                command += b" " + enclosed(self.data)
        return client._open(node, command, stdin)


class Failover:
    """Counts the failed attempts of one call."""

    def __init__(self, client: BaseClient) -> None:
        self._client = client
        self._ssh_errors = 0

    def leave(self, node: str, error: Error) -> bool:
        """Moves on to the next node. False once ssh could not be run for any of them."""
        self._client._leave(node)
        self._ssh_errors = self._ssh_errors + 1 if isinstance(error, SshError) else 0
        return self._ssh_errors < len(self._client.nodes)


class Requests:
    def __init__(self, client: BaseClient, waiting: Waiting) -> None:
        self.client = client
        self.waiting = waiting

    async def node(self, lane: str | None = None) -> str:
        """The node to ask. The connection of the lane is begun while its host is probed."""
        if node := self.client._reachable_node():
            return node
        if lane:
            self.client._link(lane, self.client._first_node())
        while not (node := self.client._reachable_node()):
            await self.waiting.sleep(PROBE_POLL_SECONDS)
        return node

    async def write(self, verb: str, operands: Sequence[Text], request_id: str | None,
                    flags: Sequence[Text] = (), data: bytes | None = None) -> Fields:
        """Gives the write a request id: with it, it may be sent again and is applied once."""
        session = self.client._session
        if session.is_over:
            session = self.client._session = Session()
        if numbered := None if request_id else session.begin():
            number, goes_on = numbered[0], False
            try:
                answer = await self._write(verb, operands, numbered[1], flags, data)
                goes_on = True
                return answer
            except SessionExpired:
                pass
            except (ConditionFailed, NotFound):
                goes_on = True  # The store has applied it, and so opened the session.
                raise
            except Error as error:
                # A later write would let the cluster forget the outcome that a repeat needs.
                goes_on = number > 0 and not isinstance(error, UnknownOutcome)
                raise
            finally:
                if goes_on:
                    session.under_way.discard(number)
                else:
                    session.is_over = True
        return await self._write(verb, operands, request_id or random_id(), flags, data)

    async def _write(self, verb: str, operands: Sequence[Text], request_id: str,
                     flags: Sequence[Text], data: bytes | None) -> Fields:
        request = Request(verb, operands, [*flags, f"--request-id={request_id}"], data)
        try:
            return await self.call(request, UnknownOutcome)
        except UnknownOutcome as error:
            error.request_id = request_id
            raise

    async def call(self, request: Request, lost: type[Error] = NoQuorum,
                   lane: str | None = CALLS) -> Fields:
        """Raises `lost` if the request was sent and no answer came."""
        client = self.client
        now = time.monotonic()
        deadline = now + client.timeout
        failover = unknown = None
        while True:
            node = ""
            try:
                node = await self.node(lane)
                limit = max(min(client._seconds_per_node(), deadline - now), 0.1)
                return await self.ask(node, request, limit, deadline, lost, lane)
            except SessionExpired as error:
                raise unknown or error
            except RETRIED as error:
                if isinstance(error, UnknownOutcome):
                    unknown = error
                failover = failover or Failover(client)
                goes_on = failover.leave(node, error) and time.monotonic() + 0.1 < deadline
                if not goes_on and not client._closed:
                    raise unknown or error
            except (Denied, LocalError, Closed) as error:
                raise unknown or error
            await self.waiting.sleep(0.1)
            now = time.monotonic()

    async def ask(self, node: str, request: Request, limit: float, deadline: float,
                  lost: type[Error], lane: str | None) -> Fields:
        """One attempt: on the connection of the lane if possible, else on one of its own."""
        line = None if self.client._is_local else request.line(limit)
        link = self.client._link(lane, node) if lane and line else None
        if lane and link and line:
            if not link.was_asked and self.client._is_indirect(node):
                link = await self._connected(lane, link, limit)
                limit = max(min(limit, deadline - time.monotonic()), 0.1) if deadline else limit
            return await link.ask(self.waiting, line, limit, deadline, lost)
        if lane == RENEWALS:
            return await self._ask_alone(node, request, limit, lost)
        gate = self.client._gate
        if not await gate.enter(self.waiting, max(deadline - time.monotonic(), 0.1)):
            raise Busy("this client has too many calls in flight", "make fewer at a time")
        try:
            if self.client._is_indirect(node):
                limit += INDIRECT_SECONDS_MIN
            limit = max(min(limit, deadline - time.monotonic()), 0.1)
            return await self._ask_alone(node, request, limit, lost)
        finally:
            gate.leave()

    async def _connected(self, lane: str, link: Link, limit: float) -> Link:
        """This link when it is open or has failed, or one that overtakes it."""
        deadline = time.monotonic() + limit
        while not (first := self.client._first_open(lane)) and link.is_usable:
            if time.monotonic() > deadline:
                raise NoQuorum(f"there is no connection to {link.node} yet",
                               "if the way is slow, raise the client's timeout")
            await self.waiting.sleep(0.01)
        return first or link

    async def _ask_alone(self, node: str, request: Request, limit: float,
                         lost: type[Error]) -> Fields:
        channel = request.open(self.client, node, limit)
        try:
            line = await channel.next_line(self.waiting, time.monotonic() + limit + GRACE_SECONDS)
            if line is None and not channel.ended:
                raise lost(f"{node} did not answer in {limit:.1f} s")
            if line is None:
                await channel.succeeded(self.waiting)
                raise channel.failure(lost)
            try:
                return parse_answer(line)
            except ValueError:
                raise lost(f"{node} broke off its answer") from None
        finally:
            channel.close()

    async def all_lines(self, node: str, request: Request, stdin: bytes = b"",
                        cancel: Flag | None = None) -> list[Fields]:
        """Runs a command to its end, however long that takes."""
        channel = request.open(self.client, node, self.client.timeout, stdin)
        try:
            lines, step = [], math.inf if cancel is None else FLAG_SECONDS
            while channel.lines or not channel.ended:
                check_cancel(cancel)
                line = await channel.next_line(self.waiting, time.monotonic() + step)
                if line is not None:
                    lines.append(parse_answer(line))
            if not await channel.succeeded(self.waiting):
                raise channel.failure(UnknownOutcome if stdin else NoQuorum)
            return lines
        finally:
            channel.close()

    async def at_any_node(self, request: Request, stdin: bytes = b"") -> list[Fields]:
        """All lines of a command that does no harm twice. Each node is tried once."""
        unknown, tries = None, len(self.client.nodes)
        while True:
            node, tries = "", tries - 1
            try:
                node = await self.node()
                return await self.all_lines(node, request, stdin)
            except RETRIED as error:
                if isinstance(error, UnknownOutcome):
                    unknown = error
                self.client._leave(node)
                if tries <= 0 and not self.client._closed:
                    raise unknown or error
            except (LocalError, Closed) as error:
                raise unknown or error


# ---- _calls.py ----
# The calls about keys, written once for threads and for asyncio.


class Calls(Requests):
    async def get(self, key: Text, *flags: str) -> Entry:
        return entry(await self.call(Request("get", [key], flags)))

    async def list(self, prefix: Text) -> Sequence[Fields]:
        items: Sequence[Fields] = (await self.listing(prefix))["items"]
        return items

    async def listing(self, prefix: Text) -> Fields:
        request = Request("list", [prefix])
        answer = await self.call(request)
        # A batch answers with one page. A command has all keys, at one revision.
        return await self.call(request, lane=None) if answer["more"] else answer

    async def count(self, prefix: Text) -> int:
        return int((await self.call(Request("list", [prefix], ["--count"])))["count"])

    async def put(self, key: Text, value: Text, request_id: str | None, flags: Sequence[str] = (),
                  revision: int | None = None, lease: LeaseOrId | None = None,
                  ttl: float | None = None) -> int:
        """`revision`, `lease` and `ttl` say the same as the flags."""
        key, value = as_bytes(key), as_bytes(value)
        fits_line = not (b"\n" in value or b"\n" in key or value == b"-"
                         or len(value) > BATCH_LINE_MAX // 4)
        if not fits_line and not self.client._is_local and not isinstance(ttl, str):
            try:
                put = Op.put(key, value, lease=lease, ttl=ttl)
                return await self._put_by_txn(put, revision, request_id)
            except Error as error:
                # Below cluster version 4 there are no transactions. And the id may be that of a
                # plain put, by another program.
                if error.code != "usage":
                    raise
        return int((await self.write("put", [key], request_id, flags, value))["revision"])

    async def _put_by_txn(self, put: Fields, revision: int | None, request_id: str | None) -> int:
        """The JSON of a transaction carries any bytes in one line of a batch."""
        key = put["key"]
        if revision is None:
            return int((await self.txn([], [put], [], request_id))["revision"])
        answer = await self.txn([Compare.revision(key, "=", revision)], [put],
                                [{**Op.get(key), "keys_only": True}], request_id)
        if answer["succeeded"]:
            return int(answer["revision"])
        found = [item["revision"] for got in answer.get("results", ()) for item in got["items"]]
        raise ConditionFailed(f"{key!r} is not at revision {revision}; nothing was written",
                              "read the key again", found[0] if found else None)

    async def cas(self, key: Text, revision: int, value: Text, request_id: str | None) -> int:
        if revision is None:
            revision = -1  # Refused by the node; None would make the write unconditional.
        return await self.put(key, value, request_id, [f"--if-revision={revision}"], revision)

    async def put_with(self, key: Text, value: Text, lease: LeaseOrId | None, ttl: float | None,
                       request_id: str | None) -> int:
        if lease:
            flags = [f"--lease={lease_id(lease)}"]
            return await self.put(key, value, request_id, flags, lease=lease)
        return await self.put(key, value, request_id, [f"--ttl={ttl}"], ttl=ttl or 0)

    async def delete(self, key: Text, request_id: str | None, *flags: str) -> int:
        return int((await self.write("delete", [key], request_id, flags))["revision"])

    async def compact(self, revision: int) -> None:
        await self.write("compact", [str(revision)], None)

    async def txn(self, compares: Sequence[Fields], then: Sequence[Fields],
                  otherwise: Sequence[Fields], request_id: str | None) -> Fields:
        text = json.dumps(with_base64({"if": compares, "then": then, "else": otherwise}))
        answer = await self.write("txn", [], request_id, data=text.encode())
        answer.pop("id", None)
        return answer

    async def revision(self) -> int:
        return int((await self.call(Request("txn", ["{}"])))["revision"])

    async def export(self, prefix: Text) -> bytes:
        lines = await self.at_any_node(Request("export", [prefix]))
        return "".join(json.dumps(line) + "\n" for line in lines).encode()

    async def history(self, key: Text, prefix: bool, since: float | None,
                      from_revision: int | None, user: str | None, values: bool,
                      limit: int | None) -> History:
        options = {"since": since, "from-revision": from_revision, "user": user, "limit": limit}
        flags = [f"--{name}={value}" for name, value in options.items() if value is not None]
        flags += [*["--prefix"] * prefix, *["--values"] * values]
        *lines, end = await self.at_any_node(Request("history", [key], flags))
        return History([*map(change, lines)], end["first_revision"], end["revision"], end["more"])

    async def import_lines(self, lines: bytes) -> int:
        return int((await self.at_any_node(Request("import", []), lines))[0]["imported"])

    async def lock_info(self, name: Text) -> LockInfo:
        answer = await self.call(Request("lock", [name], ["--show"]))
        return LockInfo([*map(claim, answer["holders"])], [*map(claim, answer["waiters"])],
                        answer["count"])


# ---- _watch.py ----
# Streams that go on at another node: the changes of keys, and the leaders of an election.

RECONNECT_SECONDS = 0.2


class Cursor(Generic[T]):
    """The position in a stream, which outlives its connections."""

    gives_none = False

    def request(self) -> Request:
        raise NotImplementedError

    def disconnected(self) -> None:
        """The connection failed, and another will be tried."""

    def advance(self, line: Fields) -> tuple[T] | None:
        """What the line says, if that is new."""
        raise NotImplementedError


class EventCursor(Cursor[Event]):
    def __init__(self, key: Text, prefix: bool, start: int, initial: bool, previous: bool) -> None:
        self._key, self._start, self._initial = key, start, initial
        self._flags = ["--progress", *["--prefix"] * prefix, *["--prev"] * previous]
        # Keys whose events were given: of the first keys, or of revision `start`.
        self._given: set[bytes] = set()

    def request(self) -> Request:
        more = [f"--from-revision={self._start}", *["--initial"] * self._initial]
        return Request("watch", [self._key], [*self._flags, *more])

    def advance(self, line: Fields) -> tuple[Event] | None:
        revision = line["revision"]
        if line["type"] == "progress":
            if self._initial or revision >= self._start:
                self._start, self._given, self._initial = revision + 1, set(), False
            return None
        if not self._initial and revision > self._start:
            self._start, self._given = revision, set()
        key = field(line, "key") or b""
        if key in self._given:
            return None
        self._given.add(key)
        before = field(line.get("previous", {}), "value")
        return (Event(line["type"], key, field(line, "value"), revision, before),)


class LeaderCursor(Cursor[Optional[Entry]]):
    def __init__(self, name: Text, vacancies: bool) -> None:
        self._name, self.gives_none = name, vacancies
        self._last: tuple[Entry | None] | None = None

    def request(self) -> Request:
        return Request("elect", [self._name], ["--observe", *["--vacancies"] * self.gives_none])

    def advance(self, line: Fields) -> tuple[Entry | None] | None:
        leader = None if line.get("vacant") else Entry(
            field(line, "key") or b"", field(line, "value") or b"", line["token"])
        last, self._last = self._last, (leader,)
        return None if self._last == last else self._last


class BaseWatch(ProcessBound, Generic[T]):
    """What the watches for threads and for asyncio share."""

    def __init__(self, client: BaseClient, cursor: Cursor[T]) -> None:
        self._client, self._cursor = client, cursor
        self._failover = Failover(client)
        self._channel: Channel | None = None
        self._reading = threading.Lock()
        self._cancelled = False
        self._bind()

    @property
    def closed(self) -> bool:
        """Whether it has ended: by `close`, by an error, or with its client."""
        return self._cancelled or self._client._closed

    def close(self) -> None:
        """Ends it. Any thread may call this, and a loop that waits for an event then ends."""
        self._cancelled = True
        channel = self._channel
        if channel:
            channel.stop()
        if self._reading.acquire(False):
            self._hang_up()
            self._reading.release()

    cancel = close

    def __del__(self) -> None:
        self._hang_up()

    def _after_fork(self) -> None:
        self._channel, self._reading = None, threading.Lock()

    def _hang_up(self) -> None:
        channel, self._channel = self._channel, None
        if channel:
            channel.close()

    async def _poll(self, waiting: Waiting, timeout: float | None) -> T | None:
        if found := await self._next(waiting, timeout):
            return found[0]
        if not self._cursor.gives_none:
            return None
        if self.closed:
            raise Closed("the watch is closed", "make a new one")
        raise TimeoutError("the leader has not changed")

    async def _next(self, waiting: Waiting, timeout: float | None) -> tuple[T] | None:
        deadline = math.inf if timeout is None else time.monotonic() + max(timeout, 0.001)
        if not self._reading.acquire(False):
            if self.closed:
                return None
            raise ValueError("another thread or task already waits for this watch")
        try:
            while not self.closed and time.monotonic() < deadline:
                found = await self._read(waiting, deadline)
                if found is not None:
                    return found
        except Error:
            if not self.closed:
                self._cancelled = True
                raise
        except KeyboardInterrupt:
            self._hang_up()  # Bytes may have been read and dropped.
            raise
        finally:
            if self.closed:
                self._hang_up()
            self._reading.release()
        return None

    async def _read(self, waiting: Waiting, deadline: float) -> tuple[T] | None:
        client, channel = self._client, self._channel
        node = channel.node if channel else client._reachable_node()
        if not node:
            await waiting.sleep(PROBE_POLL_SECONDS)
            return None
        try:
            if not channel:
                self._channel = self._cursor.request().open(client, node, client.timeout)
                return None
            line = await channel.next_line(waiting, deadline)
            if line is not None:
                return self._cursor.advance(parse_answer(line))
            if channel.ended and not self.closed:
                await channel.succeeded(waiting)
                raise channel.failure(NoQuorum)
        except RETRIED as error:
            self._hang_up()
            self._cursor.disconnected()
            if not self._failover.leave(node, error):
                raise
            await waiting.sleep(RECONNECT_SECONDS)
        return None


# ---- _view.py ----
# A copy of the keys under a prefix, which a thread changes by whole revisions.

# A node reports its progress every 10 s while nothing changes.
SILENCE_SECONDS_MAX = 15
# Older nodes do not mark the last event of a revision. After this pause the keys are listed.
UNMARKED_SECONDS = 0.05


class Snapshot(NamedTuple):
    """All keys of a view at one revision, in order. With `is_cut_off` they may be out of date."""

    items: Mapping[bytes, Entry]
    revision: int
    is_cut_off: bool


class ViewState:
    """It changes under the lock of forks, so a child inherits no part of a revision."""

    def __init__(self) -> None:
        self.revision: int | None = None
        self.is_cut_off = False
        self.waiters = Waiters()
        self._items: dict[bytes, Entry] = {}
        # Made on demand, so a change costs no copy of all keys.
        self._snapshot: Snapshot | None = None

    def snapshot(self) -> Snapshot | None:
        if known := self._snapshot:
            return known
        with FORK_LOCK:
            if not self._snapshot and self.revision is not None:
                items = types.MappingProxyType(dict(sorted(self._items.items())))
                self._snapshot = Snapshot(items, self.revision, self.is_cut_off)
            return self._snapshot

    def apply(self, changes: Mapping[bytes, Entry | None], revision: int, is_all: bool) -> None:
        with FORK_LOCK:
            if changes or is_all or self.is_cut_off:
                self._snapshot = None
            if is_all:
                self._items = {}
            for key, item in changes.items():
                if item:
                    self._items[key] = item
                else:
                    self._items.pop(key, None)
            self.revision, self.is_cut_off = revision, False
        self.waiters.wake()

    def cut_off(self) -> None:
        with FORK_LOCK:
            if not self.is_cut_off:
                self.is_cut_off, self._snapshot = True, None
        self.waiters.wake()


class ViewCursor(Cursor[None]):
    """Holds events back until their revision is complete."""

    def __init__(self, prefix: bytes, state: ViewState) -> None:
        self._prefix, self._state = prefix, state
        self.reached = state.revision  # None while all keys are loaded.
        self.heard = time.monotonic()
        self._held: dict[bytes, Entry | None] = {}
        self._held_revision = 0
        self._has_marks = False

    def request(self) -> Request:
        self._held, self._has_marks, self.heard = {}, False, time.monotonic()
        start = "--initial" if self.reached is None else f"--from-revision={self.reached + 1}"
        return Request("watch", [self._prefix], ["--prefix", "--progress", start])

    def disconnected(self) -> None:
        self._held = {}
        self._state.cut_off()

    def advance(self, line: Fields) -> tuple[None]:
        self.heard, revision = time.monotonic(), line["revision"]
        if line["type"] == "progress":
            if self.reached is None or revision >= (self._held_revision if self._held
                                                    else self.reached):
                self._complete(revision)
        elif self.reached is None or revision > self.reached:
            if self.reached is not None and self._held and revision > self._held_revision:
                self._complete(self._held_revision)
            item, self._held_revision = entry(line), revision
            self._held[item.key] = item if line["type"] == "put" else None
            if line.get("whole") and self.reached is not None:
                self._has_marks = True
                self._complete(revision)
        return (None,)

    def is_unsure(self) -> bool:
        return bool(self._held) and self.reached is not None and not self._has_marks

    def replace(self, listing: Fields) -> None:
        self._held = {item.key: item for item in map(entry, listing["items"])}
        self.reached = None
        self._complete(listing["revision"])

    def _complete(self, revision: int) -> None:
        self._state.apply(self._held, revision, is_all=self.reached is None)
        self._held, self.reached = {}, revision


class BaseView(ProcessBound):
    """What the views for threads and for asyncio share."""

    def __init__(self, client: BaseClient, prefix: Text) -> None:
        client._first_node()
        self._client, self._prefix, self._state = client, as_bytes(prefix), ViewState()
        self._given: Snapshot | None = None
        self._error: Exception | None = None
        self._cursor: ViewCursor | None = None
        self._watch: BaseWatch[None] | None = None
        self._ended = False
        self._bind()
        self._start()

    @property
    def closed(self) -> bool:
        """Whether it has ended: by `close`, by an error, or with its client."""
        return self._ended or self._client._closed

    def snapshot(self) -> Snapshot | None:
        """The newest state, without a wait. None until it is loaded."""
        self._start()
        return self._state.snapshot()

    def is_loaded(self) -> bool:
        """Whether it has had all keys once. An empty prefix is loaded too."""
        self._start()
        return self._state.revision is not None

    def is_cut_off(self) -> bool:
        """Whether it has lost the cluster, or has ended. It keeps its last state."""
        self._start()
        return self._state.is_cut_off

    def close(self) -> None:
        """Ends it. Any thread may call this, and a loop that waits for a change then ends."""
        self._ended = True
        if self._watch:
            self._watch.close()
        self._state.cut_off()

    async def _changed(self, waiting: Waiting, timeout: float | None) -> Snapshot | None:
        is_new = await self._state.waiters.until(
            waiting, lambda: self.closed or self.snapshot() is not self._given, timeout)
        if self._error:
            raise self._error
        if self.closed or not is_new:
            return None
        given = self._given = self.snapshot()
        return given

    def _after_fork(self) -> None:
        if self._watch:
            self._watch._cancelled = True  # A green thread lives on.
        self._cursor = self._watch = None
        self._state.waiters = Waiters()
        self._state.cut_off()

    def _at_exit(self) -> None:
        self._ended = True

    def _start(self) -> None:
        """Also in the child of a fork, at its first use."""
        if self._cursor or self.closed:
            return
        with FORK_LOCK:
            if self._cursor:
                return
            self._cursor = ViewCursor(self._prefix, self._state)
        try:
            start_thread("view", self._keep, self._cursor)
        except LocalError:
            self._cursor = None
            raise

    def _keep(self, cursor: ViewCursor) -> None:
        while not self.closed and cursor is self._cursor:
            try:
                self._follow(cursor)
            except Exception as error:
                if self.closed or cursor is not self._cursor:
                    break
                if isinstance(error, Error) and error.code in ("compacted", "future_revision"):
                    cursor.reached = None
                elif not (isinstance(error, LocalError) and self.is_loaded()):
                    self._error, self._ended = error, True
                cursor.disconnected()
                time.sleep(RECONNECT_SECONDS)
        if self.closed:
            self._state.cut_off()

    def _follow(self, cursor: ViewCursor) -> None:
        client = self._client
        self._watch = watch = BaseWatch(client, cursor)
        with contextlib.closing(watch):
            while not self.closed and not watch.closed:
                pause = UNMARKED_SECONDS if cursor.is_unsure() else 1
                if run_blocking(watch._next(BLOCKING, pause)) or watch.closed:
                    continue
                overdue = time.monotonic() - cursor.heard - SILENCE_SECONDS_MAX
                if overdue > 0:
                    self._state.cut_off()
                    if overdue > client.timeout and (channel := watch._channel):
                        channel.stop()  # The watch goes on at the next node.
                elif cursor.is_unsure():
                    with contextlib.suppress(*RETRIED):
                        cursor.replace(run_blocking(Calls(client, BLOCKING).listing(self._prefix)))


# ---- _lease.py ----
# Leases and locks: their grant, their renewals, and the moment at which a holder must stop.

NOTE_BYTES_MAX = 200
# The lease of a lock has a random id, far above those that the cluster picks.
OWN_IDS_FROM = 1 << 62
RETRY_SECONDS = 0.2
# Timers stand still while a machine is suspended, so the clocks are read at least this often.
CHECK_SECONDS = 0.5


def clocks() -> Sequence[float]:
    """One that time daemons do not slow, and one that runs while the machine is suspended."""
    names = "CLOCK_MONOTONIC_RAW", "CLOCK_BOOTTIME"
    return [time.clock_gettime(getattr(time, name, time.CLOCK_MONOTONIC)) for name in names]


def holder_note() -> str:
    """Names this process to those who ask who holds a lock."""
    program = os.path.basename((getattr(sys, "argv", None) or [""])[0]) or "python"
    place = f", pid {os.getpid()} on {socket.gethostname()}"
    room = max(NOTE_BYTES_MAX - len(place.encode(errors="replace")), 0)
    name = "".join(letter if letter.isprintable() else "?" for letter in program)
    note = name.encode()[:room] + place.encode(errors="replace")
    return note[:NOTE_BYTES_MAX].decode(errors="ignore")


def closed_in_wait() -> Closed:
    return Closed("the client was closed during the wait", "make a new one")


class BaseLease(HasLeaseId, ProcessBound):
    """What the leases for threads and for asyncio share.

    One thread keeps the time and never waits for a node. Each renewal runs in another, so a slow
    one can still succeed while the next node is asked.
    """

    ttl: int

    def __init__(self, client: BaseClient) -> None:
        self.token: int | None = None
        self.key: bytes | None = None
        self._client, self._sent = client, clocks()
        self._is_ours = True
        self._ended = self._released = self._is_reported = False
        self._listeners: list[Callable[[], object]] = []
        self._mutex = threading.RLock()
        self._changed = threading.Event()
        self._retry_at = 0.0
        self._asked: str | None = None

    def is_lost(self) -> bool:
        """Whether its holder must stop: a fifth of the TTL before it can end, at most 5 s."""
        with self._mutex:
            return self._ended or self._seconds_left() < 0

    def is_held(self) -> Fields:
        """A compare that lets a transaction write only while this lock is held."""
        if self.key is None or self.token is None:
            raise ValueError("this lease holds no lock")
        return Compare.create_revision(self.key, "=", self.token)

    def _age(self) -> float:
        return max(now - then for now, then in zip(clocks(), self._sent))

    def _seconds_left(self) -> float:
        return 0.99 * self.ttl - min(self.ttl / 5, 5) - self._age()

    def _after_fork(self) -> None:
        self._is_ours, self._listeners = False, []
        self._mutex, self._changed = threading.RLock(), threading.Event()

    def _show_lost(self, is_lost: bool) -> None:
        """Sets or clears the event of the subclass."""

    def _listen(self, listener: Callable[[], object]) -> None:
        with self._mutex:
            self._listeners.append(listener)
            is_late = self._is_reported and not self._released
        if is_late:
            listener()

    def _report(self) -> None:
        with self._mutex:
            is_lost = self.is_lost()
            if is_lost == self._is_reported:
                return
            self._is_reported = is_lost
            self._show_lost(is_lost)
            listeners = list(self._listeners) if is_lost and not self._released else []
        for listener in listeners:
            listener()

    def _end(self) -> None:
        self._ended = True
        self._changed.set()

    async def _grant(self, calls: Calls, ttl: float) -> None:
        operands = ["grant", str(ttl)]
        try:
            granted = await calls.write("lease", operands, None, [f"--note={holder_note()}"])
        except Error as error:
            if error.code != "usage":
                raise
            granted = await calls.write("lease", operands, None)  # An older node has no notes.
        self._start(granted)

    async def _contend(self, calls: Calls, ttl: float, operands: Sequence[Text],
                       holders: int | None) -> Fields | None:
        """The grant and the place in the queue in one write. None below cluster version 6."""
        self.id = f"{int.from_bytes(os.urandom(8), 'big') >> 2 | OWN_IDS_FROM:016x}"
        flags: list[Text] = [f"--id={self.id}", f"--note={holder_note()}"]
        flags += [flag + as_bytes(it) for flag, it in zip([b"--lock=", b"--value="], operands)]
        flags += [] if holders is None else [f"--holders={holders}"]
        self._client._leases.add(self)  # So `close` revokes it before the answer has come, too.
        try:
            joined = await calls.write("lease", ["grant", str(ttl)], None, flags)
            self._start(joined)
            return joined
        except GeneratorExit:
            raise
        except BaseException as error:
            self._client._leases.discard(self)
            if self._released and isinstance(error, Error):
                raise closed_in_wait() from None
            if not isinstance(error, Error) or isinstance(error, (UnknownOutcome, LocalError)):
                await self._release(calls)  # Its key may be in the queue.
            elif error.code in ("usage", "condition_failed"):
                return None
            raise

    def _start(self, granted: Fields) -> None:
        client = self._client
        self.id, self.ttl = granted["lease"], granted["ttl_seconds"]
        self._bind()
        client._link(RENEWALS, client._first_node())
        client._leases.add(self)
        try:
            start_thread("lease", self._keep)
        except LocalError:
            client._leases.discard(self)
            raise

    async def _release(self, calls: Calls | None) -> bool:
        """Without `calls` it only stops the renewals. False if no node answered."""
        self._released = True
        self._end()
        self._report()
        self._client._leases.discard(self)
        try:
            if calls and self._is_ours:
                await calls.call(Request("lease", ["revoke", self.id]))
        except Error as error:
            return isinstance(error, (NotFound, Denied))
        return True

    async def _hold(self, calls: Calls, verb: str, operands: Sequence[Text], holders: int | None,
                    ttl: float, deadline: float | None, cancel: Flag | None) -> None:
        """Gets this lease and waits for a lock under it. It is released if that fails."""
        check_cancel(cancel)
        joined = await self._contend(calls, ttl, operands, holders)
        if not joined:
            self._sent = clocks()
            await self._grant(calls, ttl)
        flags = [f"--lease={self.id}", *([] if holders is None else [f"--holders={holders}"])]
        try:
            check_cancel(cancel)
            if joined:
                # After a slow answer the first renewal gets the time of another look.
                held = joined if "token" in joined and not self.is_lost() else None
            else:
                held = await take_free_lock(calls, verb, operands, flags, holders or 1)
            held = held or await wait_for_lock(calls, verb, operands, flags, deadline, cancel)
            with self._mutex:
                self.token, self.key = held["token"], field(held, "key")
                if self.is_lost():
                    raise Lost("the lease was not renewed in time", "take the lock again")
        except GeneratorExit:
            self._end()
            raise
        except BaseException as error:
            was_closed = self._released
            await self._release(calls)
            if was_closed and isinstance(error, Error):
                raise closed_in_wait() from None
            raise

    def _keep(self) -> None:
        while True:
            if not self._is_ours:
                return  # A green thread lives on in the child of a fork.
            self._changed.clear()
            with self._mutex:
                # The holder of a lock that was told to stop stays so. A plain lease may recover.
                if self._ended or (self.key and self.is_lost()):
                    break
            self._report()
            due = max(self.ttl / 3 - self._age(), self._retry_at - time.monotonic())
            if due <= 0:
                self._start_renewal()
                continue
            left = self._seconds_left()
            self._changed.wait(min(due, CHECK_SECONDS, left if left >= 0 else due))
        self._ended = True
        self._client._leases.discard(self)
        self._report()

    def _start_renewal(self) -> None:
        self._retry_at = time.monotonic() + min(max(self.ttl / 8, 0.4), 2)
        if self._asked:
            self._client._leave(self._asked)
        try:
            self._asked = self._client._first_node()
            start_thread("renewal", self._renew, self._asked)
        except Closed:
            self._end()
        except LocalError:
            # Python 3.12 starts no thread once the main one has ended.
            if self._asked:
                self._renew(self._asked)

    def _renew(self, node: str) -> None:
        calls, sent = Calls(self._client, BLOCKING), clocks()
        request, limit = Request("lease", ["renew", self.id]), max(self._client.timeout, 0.1)
        try:
            first, node = node, run_blocking(calls.node())
            if self._asked == first:
                self._asked = node
            run_blocking(calls.ask(node, request, limit, 0, NoQuorum, RENEWALS))
        except (NotFound, Denied, Closed):
            self._end()
            return
        except Error as error:
            if self._asked == node:
                if not isinstance(error, RETRIED):
                    self._asked = None
                self._retry_at = min(self._retry_at, time.monotonic() + RETRY_SECONDS)
                self._changed.set()
            return
        with self._mutex:
            # The lease runs from when the renewal was sent, however long that took.
            if not (self.key and self.is_lost()):
                self._sent = max(sent, self._sent, key=lambda times: times[0])
            self._asked, self._retry_at = None, 0.0
        self._changed.set()
        self._check_key(calls)

    def _check_key(self, calls: Calls) -> None:
        if not self.key or self._ended:
            return
        try:
            if not run_blocking(calls.txn([self.is_held()], [], [], None))["succeeded"]:
                self._end()
        except Denied:
            self._end()
        except Error:
            pass


async def take_free_lock(calls: Calls, verb: str, operands: Sequence[Text], flags: Sequence[str],
                         holders: int) -> Fields | None:
    """Takes a lock on the shared connection, where no call may wait for another holder."""
    name = operands[0]
    with contextlib.suppress(NotAcquired, *RETRIED):
        if await calls.count(name + "/" if isinstance(name, str) else name + b"/") < holders:
            return await calls.call(Request(verb, operands, [*flags, "--wait=0"]))
    return None


async def wait_for_lock(calls: Calls, verb: str, operands: Sequence[Text], flags: Sequence[str],
                        deadline: float | None, cancel: Flag | None) -> Fields:
    failover = Failover(calls.client)
    while True:
        check_cancel(cancel)
        left = None if deadline is None else max(deadline - time.monotonic(), 0)
        wait = [] if left is None else [f"--wait={left:.3f}"]
        node = await calls.node()
        try:
            request = Request(verb, operands, [*flags, *wait])
            for held in await calls.all_lines(node, request, cancel=cancel):
                return held
        except RETRIED as error:
            if not failover.leave(node, error) or (left == 0 and isinstance(error, LocalError)):
                raise
        if left == 0:
            raise NoQuorum("no node answered before the wait was over")
        await calls.waiting.sleep(RETRY_SECONDS)


async def close_client(calls: Calls) -> None:
    calls.client._closing = True  # So no registration takes a new lease.
    leases = calls.client._leases.copy()
    try:
        for lease in leases:
            await lease._release(None)
        for lease in leases:
            if not await lease._release(calls):
                break  # The others end by their TTL, too.
    finally:
        calls.client._disconnect()


# ---- _register.py ----
# Keeps the key of an instance in the cluster while that instance runs.

# The longest pause between failed attempts, and so about how late a key returns after an outage.
BACKOFF_SECONDS_MAX = 2
# A bastion shuts out an address whose logins it has to refuse more often.
DENIED_SECONDS = 10

# These do not keep a service from starting.
PASSING = (NoQuorum, Busy, UnknownOutcome, NoListener, NotFound)


class BaseRegistration(ProcessBound):
    """What the registrations for threads and for asyncio share.

    One thread keeps the key. Another runs the check, so one that hangs is noticed.
    """

    def __init__(self, client: BaseClient, key: Text, value: Text, ttl: float) -> None:
        client._first_node()
        self.error: Exception | None = None
        self._client, self._ttl = client, ttl
        self._key, self._value = as_bytes(key), as_bytes(value)
        self._lease: BaseLease | None = None
        self._watch: BaseWatch[Event] | None = None
        self._waiters = Waiters()
        self._healthy_until = math.inf
        self._takes_over = True
        self._unanswered: str | None = None  # The request id of a takeover of unknown outcome.
        self._has_key = self._has_tried = self._released = False
        self._bind()

    def is_registered(self) -> bool:
        """Whether the key was under its lease when last seen, and that lease is not lost."""
        lease = self._lease
        return self._has_key and lease is not None and not lease.is_lost()

    async def _start(self, waiting: Waiting, check: Callable[[], object] | None,
                     interval: float) -> None:
        """Without a check it waits for the first attempt, and raises what no retry would mend."""
        if not interval > 0:
            raise ValueError("the interval of a check must be above 0")
        try:
            if check:
                self._healthy_until = -math.inf
                start_thread("check", self._run_checks, check, interval)
            start_thread("registration", self._keep)
            if not check:
                await self._waiters.until(waiting, lambda: self._has_tried, None)
                if (error := self.error) and not isinstance(error, PASSING):
                    raise error
        except BaseException:
            self._released = True
            raise

    async def _release(self, calls: Calls) -> None:
        lease, self._released = self._lease, True
        self._waiters.wake()
        if lease:
            await lease._release(calls)

    def _after_fork(self) -> None:
        self._released, self._waiters = True, Waiters()

    def _is_over(self) -> bool:
        return self._released or self._client._closing

    def _pause(self, seconds: float) -> None:
        run_blocking(self._waiters.until(BLOCKING, self._is_over, seconds))

    def _run_checks(self, check: Callable[[], object], interval: float) -> None:
        while not self._is_over():
            try:
                passed = bool(check())
            except Exception as error:
                passed, self.error = False, error
            self._healthy_until = time.monotonic() + interval + self._ttl if passed else -math.inf
            self._pause(interval)

    def _keep(self) -> None:
        calls, backoff = Calls(self._client, BLOCKING), RETRY_SECONDS
        try:
            while not self._is_over():
                try:
                    run_blocking(self._step(calls))
                    backoff = RETRY_SECONDS
                    self._report_attempt()
                except Error as error:
                    self.error = error
                    self._stop_watching()
                    self._report_attempt()
                    self._pause(DENIED_SECONDS if isinstance(error, Denied) else backoff)
                    backoff = min(2 * backoff, BACKOFF_SECONDS_MAX)
        finally:
            self._report_attempt()
            run_blocking(self._withdraw(calls))

    def _report_attempt(self) -> None:
        if not self._has_tried:
            self._has_tried = True
            self._waiters.wake()

    async def _step(self, calls: Calls) -> None:
        if time.monotonic() > self._healthy_until or (self._lease and self._lease._ended):
            await self._withdraw(calls)
            self._pause(FLAG_SECONDS)
        elif not self._watch:
            cursor = EventCursor(self._key, False, await self._put(calls) + 1, False, False)
            self._watch = BaseWatch(self._client, cursor)
        elif await self._watch._next(BLOCKING, FLAG_SECONDS):
            await self._put(calls)

    async def _put(self, calls: Calls) -> int:
        """Returns a revision at which the key exists, as ours or as a successor's."""
        if not (lease := self._lease):
            lease = BaseLease(self._client)
            await lease._grant(calls, self._ttl)
            self._lease = lease
        if self._is_over():
            raise Closed("the registration has ended")
        put = Op.put(self._key, self._value, lease=lease)
        try:
            if self._takes_over:
                answer = await calls.txn([], [put], [], self._unanswered)
            else:
                answer = await calls.txn([Compare.absent(self._key)], [put],
                                         [{**Op.get(self._key), "keys_only": True}], None)
        except UnknownOutcome as error:
            self._unanswered = error.request_id
            raise
        except NotFound:
            lease._end()
            raise
        self._has_key = answer["succeeded"] or any(
            item.get("lease") == lease.id for got in answer.get("results", ())
            for item in got["items"])
        self._takes_over, self.error = False, None
        return int(answer["revision"])

    async def _withdraw(self, calls: Calls) -> None:
        self._stop_watching()
        self._has_key = False
        if self._unanswered:
            self._takes_over = False  # It may have happened, and a successor may have come since.
        if self._lease:
            await self._lease._release(calls)
            self._lease = None

    def _stop_watching(self) -> None:
        if self._watch:
            self._watch.close()
        self._watch = None


# ---- _client.py ----
# The client for threads.


class Client(BaseClient):
    """A cluster, reached by the ssh_config that `paxos-ctl deploy` writes, or by a sidecar.

    Any number of threads may share a client, and it goes on working on both sides of a fork.
    Each call tries the nodes for `timeout` seconds, beginning with `nodes[0]`.
    """

    @property
    def _calls(self) -> Calls:
        return Calls(self, BLOCKING)

    def get(self, key: Text) -> Entry:
        """Reads a key. Raises `NotFound` if it does not exist."""
        return run_blocking(self._calls.get(key))

    def get_at(self, key: Text, revision: int) -> Entry:
        """Reads a key as it was at a revision."""
        return run_blocking(self._calls.get(key, f"--revision={revision}"))

    def list(self, prefix: Text = "") -> List[Entry]:
        """All keys that start with the prefix, in order, at one revision."""
        return [entry(item) for item in run_blocking(self._calls.list(prefix))]

    def count(self, prefix: Text = "") -> int:
        """How many keys start with the prefix."""
        return run_blocking(self._calls.count(prefix))

    def put(self, key: Text, value: Text, request_id: str | None = None) -> int:
        """Writes a key, whatever it holds. Returns its new revision, as all writes do."""
        return run_blocking(self._calls.put(key, value, request_id))

    def cas(self, key: Text, revision: int, value: Text, request_id: str | None = None) -> int:
        """Writes a key only if it still has this revision; with 0, only if it does not exist."""
        return run_blocking(self._calls.cas(key, revision, value, request_id))

    def put_with(self, key: Text, value: Text, lease: LeaseOrId | None = None,
                 ttl: float | None = None, request_id: str | None = None) -> int:
        """Writes a key that ends with this lease, or after `ttl` seconds."""
        return run_blocking(self._calls.put_with(key, value, lease, ttl, request_id))

    def delete(self, key: Text, request_id: str | None = None) -> int:
        """Removes a key. Raises `NotFound` if it does not exist."""
        return run_blocking(self._calls.delete(key, request_id))

    def delete_prefix(self, prefix: Text, request_id: str | None = None) -> int:
        """Removes all keys that start with the prefix, in one revision."""
        return run_blocking(self._calls.delete(prefix, request_id, "--prefix"))

    def compact(self, revision: int) -> None:
        """Drops the history before a revision."""
        run_blocking(self._calls.compact(revision))

    def txn(self, compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = (), request_id: str | None = None) -> Fields:
        """Takes and returns the objects of the JSON form, which `Compare` and `Op` build."""
        return run_blocking(self._calls.txn(compares, then, otherwise, request_id))

    def export(self, prefix: Text = "") -> bytes:
        """The keys under the prefix as lines of JSON, all at one revision."""
        return run_blocking(self._calls.export(prefix))

    def history(self, key: Text, prefix: bool = False, *, since: float | None = None,
                from_revision: int | None = None, user: str | None = None,
                values: bool = False, limit: int | None = None) -> History:
        """Who changed the key or the keys under it, and when. `since` is in seconds."""
        asking = self._calls.history(key, prefix, since, from_revision, user, values, limit)
        return run_blocking(asking)

    def import_lines(self, lines: bytes) -> int:
        """Writes the keys of an export, and returns how many. It does no harm twice."""
        return run_blocking(self._calls.import_lines(lines))

    def watch(self, key: Text, prefix: bool = False, from_revision: int | None = None,
              initial: bool = False, previous: bool = False) -> Watch[Event]:
        """Every change from this call on, or from a revision. Waits while the cluster is down."""
        start = from_revision or run_blocking(self._calls.revision()) + 1
        return Watch(self, EventCursor(key, prefix, start, initial, previous))

    def view(self, prefix: Text) -> View:
        """All keys under the prefix, kept current by whole revisions. It loads in a thread."""
        return View(self, prefix)

    @overload
    def observe(self, name: Text) -> Watch[Entry]: ...

    @overload
    def observe(self, name: Text, *, vacancies: bool) -> Watch[Entry | None]: ...

    def observe(self, name: Text, *, vacancies: bool = False) -> Watch[Any]:
        """Each leader of an election; `revision` is its token. A vacancy is None, if asked for."""
        return Watch(self, LeaderCursor(name, vacancies))

    def lease(self, ttl: float, *, on_lost: Callable[[Lease], object] | None = None) -> Lease:
        """Grants a lease, and renews it until it is released."""
        return Lease(self, ttl)._notifying(on_lost)

    def register(self, key: Text, value: Text, ttl: float = 15, *,
                 check: Callable[[], object] | None = None,
                 check_interval: float = 5) -> Registration:
        """Writes a key under a lease, and again whenever it is absent, while `check()` is true."""
        registration = Registration(self, key, value, ttl)
        run_blocking(registration._start(BLOCKING, check, check_interval))
        return registration

    def lock(self, name: Text, ttl: float = 15, wait: float | None = None, holders: int = 1, *,
             on_lost: Callable[[Lease], object] | None = None,
             cancel: Flag | None = None) -> Lease:
        """Waits for a lock, at most `wait` seconds. The lease that it returns has its `token`."""
        return self._hold("lock", [name], holders, ttl, wait, cancel)._notifying(on_lost)

    def elect(self, name: Text, value: Text, ttl: float = 15, wait: float | None = None, *,
              on_lost: Callable[[Lease], object] | None = None,
              cancel: Flag | None = None) -> Lease:
        """Waits to become the leader: a lock with a value that `observe` shows."""
        return self._hold("elect", [name, value], None, ttl, wait, cancel)._notifying(on_lost)

    def lock_info(self, name: Text) -> LockInfo:
        """Who holds a lock or leads an election, and who waits."""
        return run_blocking(self._calls.lock_info(name))

    def close(self) -> None:
        """Releases its leases and locks, and ends its watches and connections."""
        run_blocking(close_client(self._calls))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def _hold(self, verb: str, operands: Sequence[Text], holders: int | None, ttl: float,
              wait: float | None, cancel: Flag | None) -> Lease:
        deadline = None if wait is None else time.monotonic() + wait
        lease = Lease.__new__(Lease)  # Its constructor would ask for a grant alone.
        lease._prepare(self)
        run_blocking(lease._hold(self._calls, verb, operands, holders, ttl, deadline, cancel))
        return lease


class Watch(BaseWatch[T], Iterator[T]):
    """An iterator of events or of leaders. It ends when it is closed."""

    def poll(self, timeout: float | None = None) -> T | None:
        """The next one; None after `timeout` seconds, or if the watch is closed.

        Where None is a vacancy, it raises `TimeoutError` or `Closed` instead.
        """
        return run_blocking(self._poll(BLOCKING, timeout))

    def __next__(self) -> T:
        found = run_blocking(self._next(BLOCKING, None))
        if found is None:
            raise StopIteration
        return found[0]

    def __enter__(self) -> Watch[T]:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class View(BaseView, Iterator[Snapshot]):
    """The keys under a prefix, kept current. It yields the newest state after changes."""

    def changed(self, timeout: float | None = None) -> Snapshot | None:
        """Waits for a state that it has not returned yet. None at the timeout, or if closed."""
        return run_blocking(self._changed(BLOCKING, timeout))

    def __next__(self) -> Snapshot:
        found = self.changed()
        if found is None:
            raise StopIteration
        return found

    def __enter__(self) -> View:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class Registration(BaseRegistration):
    """A key that is kept until `release`. `error` is the last failure since the key was seen."""

    def release(self) -> None:
        """Revokes its own lease, so the key of a successor stays."""
        run_blocking(self._release(Calls(self._client, BLOCKING)))

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()


class Lease(BaseLease):
    """A lease that a thread renews until `release`, or the end of its `with` block.

    That of a lock has the fencing `token`, and the lock's `key`. `lost_event` is set when it is
    lost or released.
    """

    def __init__(self, client: Client, ttl: float) -> None:
        self._prepare(client)
        run_blocking(self._grant(client._calls, ttl))

    def _prepare(self, client: Client) -> None:
        super().__init__(client)
        self.client = client
        self.lost_event = threading.Event()

    def lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost or released. False if `timeout` seconds passed first."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.is_lost():
            if deadline is not None and time.monotonic() >= deadline:
                return False
            self.lost_event.wait(0.05)
        return True

    def on_lost(self, callback: Callable[[Lease], object]) -> None:
        """Has a thread call `callback(lease)` when it is lost, or now if it is; not at release."""
        def notify() -> None:
            try:
                start_thread("lost", callback, self)
            except LocalError:
                callback(self)
        self._listen(notify)

    def release(self) -> None:
        """Revokes it. If no node answers, it ends by its TTL. A child of a fork revokes nothing."""
        run_blocking(self._release(self.client._calls))

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    def _notifying(self, callback: Callable[[Lease], object] | None) -> Lease:
        if callback:
            self.on_lost(callback)
        return self

    def _show_lost(self, is_lost: bool) -> None:
        (self.lost_event.set if is_lost else self.lost_event.clear)()

    def _after_fork(self) -> None:
        super()._after_fork()
        # No thread is left to set it, and this process does not see the parent's renewals.
        self.lost_event = threading.Event()


# ---- __init__.py ----
# The public names.

__all__ = [
    "Busy", "Cancelled", "Change", "Claim", "Client", "Closed", "Compacted", "Compare",
    "ConditionFailed", "Denied", "Entry", "Error", "Event", "Fields", "History", "Lease",
    "LocalError", "LockInfo", "Lost", "NOT_SENT", "NoQuorum", "NoSpace", "NotAcquired", "NotFound",
    "Op", "Registration", "Snapshot", "Text", "UnknownOutcome", "View", "Watch", "as_bytes",
    "clocks", "entry", "failure", "field", "quoted", "with_base64",
]
