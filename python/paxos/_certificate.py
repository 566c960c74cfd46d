"""Explains a refused login by the dates of a certificate, which ssh does not mention."""

from __future__ import annotations

import base64
import io
import struct
import time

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
