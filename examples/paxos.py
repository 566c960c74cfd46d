"""A client for programs in Python: the standard library and the stock ssh, nothing else.

Copy this file beside your program. docs/programs.md is the manual.
"""

import base64
import collections
import json
import re
import shlex
import subprocess
import tempfile
import time
import uuid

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
        lost = UnknownOutcome if verb in ("put", "delete") else NoQuorum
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
    """A key in an answer. What is not UTF-8 comes as base64."""
    def field(name):
        return item[name].encode() if name in item else base64.b64decode(item[f"{name}_base64"])
    return Entry(field("key"), field("value"), item["revision"])
