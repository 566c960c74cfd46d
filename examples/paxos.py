"""A client for programs in Python: the standard library and the stock ssh, nothing else.

Copy this file beside your program. docs/programs.md is the manual.
"""

from __future__ import annotations

import base64
import collections
import json
import re
import shlex
import subprocess
import tempfile
import threading
import time
import uuid
from typing import Any, Dict, Iterator, Sequence, Union

Text = Union[str, bytes]
Fields = Dict[str, Any]

Entry = collections.namedtuple("Entry", "key value revision")  # key and value are bytes


class Error(Exception):
    """A failed call. `code` is one of the codes in docs/cli.md."""

    code = "internal"

    def __init__(self, message, hint="see docs/programs.md", revision=None):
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


class Compacted(Error):
    """The history no longer has the revision. `revision` is the oldest that would work."""
    code = "compacted"


class NotAcquired(Error):
    """Another holds the lock, and the wait is over."""
    code = "not_acquired"


class Lost(Error):
    """The lease ended while it waited for a lock."""
    code = "lost"


# `type` is "put" or "delete"; `value` and `previous` are None where there is none.
Event = collections.namedtuple("Event", "type key value revision previous")

# What ssh says when it did not get as far as sending the command.
NOT_SENT = "connect to host|resolve hostname|banner exchange|verification failed"


class Client:
    """A cluster, reached by the ssh_config that `paxos-ctl deploy` writes.

    Calls to a node share one connection, which ssh keeps in the background (ControlMaster).
    """

    def __init__(self, ssh_config, timeout=5):
        with open(ssh_config, encoding="utf-8") as file:
            self.nodes = collections.deque(re.findall(r"(?m)^Host (\S+)", file.read()))
        self.timeout = min(timeout, 60)  # The cluster keeps request ids for two minutes.
        self.sockets = tempfile.TemporaryDirectory(prefix="paxos-")
        self.options = ["-F", ssh_config, "-o", "BatchMode=yes", "-o", "ConnectTimeout=2",
                        "-o", "ControlMaster=auto", "-o", "ControlPersist=10",
                        "-o", f"ControlPath={self.sockets.name}/%n"]

    def get(self, key):
        return entry(self._call("get", [key]))

    def list(self, prefix=""):
        return [entry(item) for item in self._call("list", [prefix])["items"]]

    def put(self, key, value, request_id=None):
        """Writes a key, whatever it holds. Returns its new revision, as `cas` does."""
        return self._write("put", [key, value], request_id)

    def cas(self, key, revision, value, request_id=None):
        """Writes a key only if it still has this revision; with 0, only if it does not exist."""
        return self._write("put", [key, value], request_id, f"--if-revision={revision}")

    def delete(self, key, request_id=None):
        return self._write("delete", [key], request_id)

    def get_at(self, key: Text, revision: int) -> Entry:
        return entry(self._call("get", [key], [f"--revision={revision}"]))

    def count(self, prefix: Text = "") -> int:
        return self._call("list", [prefix], ["--count"])["count"]

    def put_with(self, key: Text, value: Text, lease: str | None = None,
                 ttl: float | None = None) -> int:
        """Writes a key that ends with this lease, or after `ttl` seconds."""
        flag = f"--lease={lease}" if lease else f"--ttl={ttl}"
        return self._write("put", [key, value], None, flag)

    def delete_prefix(self, prefix: Text) -> int:
        return self._write("delete", [prefix], None, "--prefix")

    def compact(self, revision: int) -> None:
        self._write("compact", [str(revision)], None)

    def txn(self, compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = (), request_id: str | None = None) -> Fields:
        """Takes and returns the objects of the JSON form. Keys and values may be bytes."""
        text = json.dumps(with_base64({"if": compares, "then": then, "else": otherwise})).encode()
        request_id = request_id or uuid.uuid4().hex
        operand, stdin = (text, b"") if len(text) <= 8192 else (b"-", text)
        try:
            return self._call("txn", [operand], [f"--request-id={request_id}"], stdin)
        except UnknownOutcome as error:
            error.request_id = request_id  # type: ignore[attr-defined]
            raise

    def export(self, prefix: Text = "") -> bytes:
        lines = self._at_any_node("export", [prefix])
        return "".join(json.dumps(line) + "\n" for line in lines).encode()

    def import_lines(self, lines: bytes) -> int:
        """Writes the keys of an export, and returns how many. It does no harm twice."""
        return self._at_any_node("import", [], lines)[0]["imported"]

    def watch(self, key: Text, prefix: bool = False, from_revision: int | None = None,
              initial: bool = False, previous: bool = False) -> Iterator[Event]:
        """Every change from this call on, or from a revision. Waits while the cluster is down."""
        flags = ["--progress", *["--prefix"] * prefix, *["--prev"] * previous]
        return self._events(key, flags, from_revision or self.txn()["revision"] + 1, initial)

    def _events(self, key: Text, flags: Sequence[str], start: int,
                initial: bool) -> Iterator[Event]:
        # Keys whose events were given: of the first keys, or of revision `start`.
        given: set[bytes | None] = set()
        while True:
            more = [f"--from-revision={start}", *["--initial"] * initial]
            for line in self._until_cut("watch", [key], [*flags, *more]):
                if line["type"] == "progress":
                    if initial or line["revision"] >= start:
                        start, given, initial = line["revision"] + 1, set(), False
                    continue
                if not initial and line["revision"] > start:
                    start, given = line["revision"], set()
                changed = field(line, "key")
                if changed not in given:
                    given.add(changed)
                    before = field(line.get("previous", {}), "value")
                    value = field(line, "value")
                    yield Event(line["type"], changed, value, line["revision"], before)

    def observe(self, name: Text) -> Iterator[Entry]:
        """Each leader of an election; `revision` is its token."""
        last = None
        while True:
            for line in self._until_cut("elect", [name], ["--observe"]):
                leader = Entry(field(line, "key"), field(line, "value"), line["token"])
                if leader != last:
                    last = leader
                    yield leader

    def lease(self, ttl: float) -> Lease:
        return Lease(self, ttl)

    def lock(self, name: Text, ttl: float = 15, wait: float | None = None,
             holders: int = 1) -> Lease:
        """Waits for a lock, at most `wait` seconds. The lease that it returns has its `token`."""
        return self._hold("lock", [name], [f"--holders={holders}"], ttl, wait)

    def elect(self, name: Text, value: Text, ttl: float = 15, wait: float | None = None) -> Lease:
        return self._hold("elect", [name, value], [], ttl, wait)

    def _hold(self, verb: str, operands: Sequence[Text], flags: Sequence[str], ttl: float,
              wait: float | None) -> Lease:
        deadline = None if wait is None else time.monotonic() + wait
        lease = Lease(self, ttl)
        try:
            while True:
                left = [] if deadline is None else [max(deadline - time.monotonic(), 0)]
                more = [f"--lease={lease.id}", *[f"--wait={seconds:.3f}" for seconds in left]]
                for held in [*self._until_cut(verb, operands, [*flags, *more])]:
                    lease.token, lease.key = held["token"], field(held, "key")
                    if lease.is_lost():
                        raise Lost("the lease was not renewed in time", "take the lock again")
                    return lease
                if left == [0]:
                    raise NoQuorum("no node answered before the wait was over")
        except BaseException:
            lease.release()
            raise

    def _at_any_node(self, verb: str, operands: Sequence[Text],
                     stdin: bytes = b"") -> Sequence[Fields]:
        """All lines of a command that does no harm twice. Each node is tried once."""
        errors: dict[str, Error] = {}
        for _ in range(len(self.nodes)):
            try:
                return [*self._stream(verb, operands, [], stdin)]
            except (NoQuorum, Busy, UnknownOutcome) as error:
                last = errors[error.code] = error
                self.nodes.rotate(-1)
        raise errors.get(UnknownOutcome.code, last)

    def _until_cut(self, verb: str, operands: Sequence[Text],
                   flags: Sequence[str]) -> Iterator[Fields]:
        """The lines of a command. If its node fails they end, and the next node is first."""
        try:
            yield from self._stream(verb, operands, flags)
        except (NoQuorum, Busy, UnknownOutcome):
            self.nodes.rotate(-1)
            time.sleep(0.2)

    def _stream(self, verb: str, operands: Sequence[Text], flags: Sequence[str],
                stdin: bytes = b"") -> Iterator[Fields]:
        """The lines of a command at the first node, on a connection of its own."""
        words = ["paxos", verb, "-ojson", f"--timeout={self.timeout}", *flags, "--", *operands]
        own = ["-o", "ControlPath=none", "-o", "ServerAliveInterval=2"]
        node, command = self.nodes[0], b" ".join(map(quoted, words))
        with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as errors:
            given.write(stdin)
            given.seek(0)
            with subprocess.Popen(["ssh", *own, *self.options, node, command], stdin=given,
                                  stdout=subprocess.PIPE, stderr=errors) as ssh:
                try:
                    for line in filter(lambda line: line.endswith(b"\n"), ssh.stdout or ()):
                        answer = json.loads(line)
                        if "error" in answer:
                            error = answer["error"]
                            details = error["message"], error["hint"], error.get("revision")
                            raise failure(error["code"], *details)
                        yield answer
                    if ssh.wait() == 0:
                        return
                finally:
                    ssh.kill()
            errors.seek(0)
            reason = errors.read().decode(errors="replace").strip()
        kind = Denied if "Permission denied" in reason else UnknownOutcome if stdin else NoQuorum
        raise kind(f"{node} did not answer to the end: {reason}")

    def _write(self, verb, operands, request_id, *flags):
        """Gives the write a request id: with it, it may be sent again and is applied once."""
        request_id = request_id or uuid.uuid4().hex
        stdin = b""
        value = as_bytes(operands[-1])
        if verb == "put" and (len(value) > 8192 or b"\0" in value or value == b"-"):
            operands, stdin = [operands[0], "-"], value
        try:
            flags = [*flags, f"--request-id={request_id}"]
            return self._call(verb, operands, flags, stdin)["revision"]
        except UnknownOutcome as error:
            error.request_id = request_id
            raise

    def _call(self, verb, operands, flags=(), stdin=b""):
        """Asks one node after the other until one has an answer or the time is up."""
        deadline = time.monotonic() + self.timeout
        share = max(self.timeout / len(self.nodes), 2)
        writes = any(flag.startswith("--request-id") for flag in flags)
        lost = UnknownOutcome if writes else NoQuorum
        unknown = None
        while True:
            limit = max(min(share, deadline - time.monotonic()), 0.1)
            words = ["paxos", verb, "-ojson", f"--timeout={limit:.2f}", *flags, "--", *operands]
            try:
                return self._ask(words, stdin, limit, lost)
            except UnknownOutcome as error:
                unknown = last = error
            except (NoQuorum, Busy) as error:
                last = unknown or error
            except Denied as error:
                raise unknown or error
            if time.monotonic() + 0.1 >= deadline:
                raise last
            self.nodes.rotate(-1)
            time.sleep(0.1)

    def _ask(self, words, stdin, limit, lost):
        """Runs a command at the first node. Raises `lost` if no answer comes.

        Standard input takes a connection of its own: when a call on a shared one is given up, the
        node sees the end of the input, and would store half a value.
        """
        own = ["-o", "ControlPath=none"] if stdin else []
        node, command = self.nodes[0], b" ".join(map(quoted, words))
        # Not a pipe for errors: the ssh in the background may keep it open.
        with tempfile.TemporaryFile("w+", errors="replace") as errors:
            try:
                ran = subprocess.run(["ssh", *own, *self.options, node, command], input=stdin,
                                     stdout=subprocess.PIPE, stderr=errors, timeout=limit + 0.5,
                                     check=False)
            except subprocess.TimeoutExpired:
                raise lost(f"{node} did not answer in {limit:.1f} s") from None
            errors.seek(0)
            reason = errors.read().strip()
        try:
            answer = json.loads(ran.stdout)
        except ValueError:
            kind = Denied if "Permission denied" in reason else lost
            kind = NoQuorum if re.search(NOT_SENT, reason) else kind
            raise kind(f"{node} gave no answer: {reason}") from None
        if answer["ok"]:
            return answer
        error = answer["error"]
        raise failure(error["code"], error["message"], error["hint"], error.get("revision"))


class Lease:
    """A lease that a thread renews until `release`, or the end of its `with` block.

    That of a lock has the fencing `token`, and the lock's `key`.
    """

    def __init__(self, client: Client, ttl: float) -> None:
        self.client, self._sent = client, clocks()
        flags = [f"--request-id={uuid.uuid4().hex}"]
        granted = client._call("lease", ["grant", str(ttl)], flags)
        self.id: str = granted["lease"]
        self.ttl: int = granted["ttl_seconds"]
        self.token: int | None = None
        self.key: bytes | None = None
        self._ended = threading.Event()
        threading.Thread(target=self._renew, daemon=True).start()

    def is_lost(self) -> bool:
        """Whether its holder must stop: a fifth of the TTL before it can end, at most 5 s."""
        age = max(now - then for now, then in zip(clocks(), self._sent))
        return self._ended.is_set() or age > 0.99 * self.ttl - min(self.ttl / 5, 5)

    def lost(self) -> None:
        """Waits until it is lost."""
        while not self.is_lost():
            self._ended.wait(0.05)

    def release(self) -> None:
        """Revokes it. If no node answers, it ends by its TTL."""
        self._ended.set()
        try:
            self.client._call("lease", ["revoke", self.id])
        except Error:
            pass

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    def _renew(self) -> None:
        pause = self.ttl / 3
        while not self._ended.wait(pause):
            sent, pause = clocks(), self.ttl / 3
            try:
                self.client._call("lease", ["renew", self.id])
                # A holder that was told to stop stays so.
                if self.key and self.is_lost():
                    break
                self._sent = sent
                if self.key:
                    self.client.get(self.key)
                # The lease runs from when the renewal was sent, however long that took.
                pause = max(0.0, pause - (clocks()[0] - sent[0]))
            except (NotFound, Denied):
                break
            except Error:
                pause = 0.2
        self._ended.set()


def clocks() -> Sequence[float]:
    """One that time daemons do not slow, and one that runs while the machine is suspended."""
    names = "CLOCK_MONOTONIC_RAW", "CLOCK_BOOTTIME"
    return [time.clock_gettime(getattr(time, name, time.CLOCK_MONOTONIC)) for name in names]


def field(item: Fields, name: str) -> bytes | None:
    """A key or a value in an answer. What is not UTF-8 comes as base64."""
    if f"{name}_base64" in item:
        return base64.b64decode(item[f"{name}_base64"])
    return item[name].encode() if name in item else None


def with_base64(value: Any) -> Any:
    """The same objects, with bytes in base64 under the name that says so."""
    if isinstance(value, (list, tuple)):
        return [with_base64(one) for one in value]
    if not isinstance(value, dict):
        return value
    return dict((f"{name}_base64", base64.b64encode(one).decode()) if isinstance(one, bytes)
                else (name, with_base64(one)) for name, one in value.items())


def as_bytes(text):
    return text.encode() if isinstance(text, str) else text


def quoted(word):
    """A word of a command line. Its bytes need not be text."""
    text = as_bytes(word).decode(errors="surrogateescape")
    return shlex.quote(text).encode(errors="surrogateescape")


def failure(code, *details):
    """The exception for a code. One without a class of its own is an `Error` with that code."""
    code = "no_quorum" if code == "session_expired" else code
    kinds = {kind.code: kind for kind in Error.__subclasses__()}
    error = kinds.get(code, Error)(*details)
    error.code = code
    return error


def entry(item):
    """A key in an answer."""
    return Entry(field(item, "key"), field(item, "value"), item["revision"])
