"""The frames of the binary client protocol, which src/interface/wire/rpc.rs defines.

A frame has a length, a format version and a kind. The body of a request or a response has another
version and kind, and then a MessagePack array. An enum's variant is encoded as its name, or as a
map from its name to its fields.
"""

from __future__ import annotations

import itertools
import struct
from typing import Any, Callable, NamedTuple, Sequence

from ._errors import failure
from ._values import Fields

try:
    import msgpack  # type: ignore[import-untyped, import-not-found, unused-ignore]
except ImportError as missing:
    raise ImportError("the paxos client needs the package msgpack; run: pip install msgpack",
                      name="msgpack") from missing

# The name of the protocol as an SSH subsystem, and as a command on a local socket.
RPC_SUBSYSTEM = b"paxos-rpc-2"
# The command that serves the protocol where ssh may reach a host's sshd instead of a node.
RPC_COMMAND = b"paxos rpc"

FRAME_HEADER = struct.Struct(">IBB")
FRAME_BYTES_MAX = 16 << 20
FORMAT_VERSION = 1
GREETING, REQUEST, RESPONSE = 1, 3, 4
# The kinds of requests, and those of responses.
PUT, DELETE, ANY_REQUEST = 1, 2, 5
WRITTEN, ANY_RESPONSE, EVENTS, FAILED = 1, 5, 6, 7

# Each of these numbers takes eight bytes, so a response has it at a fixed offset.
FRAME_IDS = itertools.count(1 << 32)
FRAME_ID = struct.Struct(">4xQ")

# A frame has no field for the reason of a failure. These words of the message stand for it, and
# are part of the protocol.
REASON_WORDS = {
    ("compacted", "replaced"): "the cluster was replaced by a restore or a new deployment",
    ("busy", "rate_limited"): "this user writes more than its rate allows (paxos_limits)",
    ("no_quorum", "behind"): "this node has fallen behind the cluster",
}


class Frame(NamedTuple):
    """A request. `convert` turns the fields of its response into a dictionary."""

    kind: int
    fields: Sequence[object]
    convert: Callable[[Any], Fields]

    def pack(self, frame_id: int, timeout: float, request_id: str | None) -> bytes:
        head = frame_id, int(timeout * 1000)
        if self.kind == ANY_REQUEST:
            body: bytes = msgpack.packb((*head, request_id, *self.fields), use_bin_type=True)
        else:
            body = msgpack.packb((*head, *self.fields, request_id), use_bin_type=True)
        kinds = FORMAT_VERSION, REQUEST, FORMAT_VERSION, self.kind
        return struct.pack(">IBBBB", len(body) + 4, *kinds) + body

    def read(self, body: bytes) -> Fields:
        """Decodes the response. Raises the node's error, or ValueError for an invalid response."""
        try:
            fields = msgpack.unpackb(memoryview(body)[2:], use_list=False, raw=False)[1:]
            if body[1] == FAILED:
                code, message, hint, revision = fields
                reason = next((name for (its_code, name), words in REASON_WORDS.items()
                               if its_code == code and words in message), None)
                code = "not_found" if code == "no_lease" else code
                raise failure(code, message, hint, revision, reason=reason)
            if body[1] == ANY_RESPONSE:
                (fields,) = fields[0].values()
            return self.convert(fields)
        except (TypeError, LookupError, AttributeError, msgpack.UnpackException) as error:
            raise ValueError("the response does not match the request") from error


def any_request(name: str, fields: object, convert: Callable[[Any], Fields]) -> Frame:
    return Frame(ANY_REQUEST, ({name: fields},), convert)


def take_frame(unread: bytearray) -> tuple[int, bytes] | None:
    """Removes the first frame if it is complete, and returns its kind and its body."""
    if len(unread) < FRAME_HEADER.size:
        return None
    length, version, kind = FRAME_HEADER.unpack_from(unread)
    if version != FORMAT_VERSION or not 2 <= length <= FRAME_BYTES_MAX:
        raise ValueError("the frame is invalid")
    if len(unread) < 4 + length:
        return None
    with memoryview(unread) as view:
        body = bytes(view[FRAME_HEADER.size:4 + length])
    del unread[:4 + length]
    return kind, body


def response_id(body: bytes | bytearray) -> int | None:
    """Returns the id of a response, given the start of its body."""
    return FRAME_ID.unpack_from(body)[0] if len(body) >= FRAME_ID.size else None


def greeted_cluster(body: bytes) -> str | None:
    """Returns the cluster's ID, which follows the version in a greeting if the server knows it."""
    return body[2:18].hex() if len(body) >= 18 else None
