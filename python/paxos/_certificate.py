"""Checks a certificate's validity period after a failed login, because ssh does not report it."""

from __future__ import annotations

import base64
import io
import struct
import time

# The number of length-prefixed fields in each type of public key. See OpenSSH's PROTOCOL.certkeys
# and PROTOCOL.u2f.
KEY_STRINGS = {b"ssh-ed25519": 1, b"ssh-rsa": 2, b"ecdsa-sha2": 2, b"sk-ssh": 2, b"sk-ecdsa": 3}


def certificate_dates(text: bytes) -> tuple[int, ...]:
    data = io.BytesIO(base64.b64decode(text.split()[1]))

    def strings(count: int) -> list[bytes]:
        return [data.read(*struct.unpack(">I", data.read(4))) for _ in range(count)]

    kind, _nonce = strings(2)
    strings(KEY_STRINGS[b"-".join(kind.split(b"-")[:2])])
    data.read(12)  # Skip the serial number and the type.
    strings(2)  # Skip the key id and the principals.
    return struct.unpack(">QQ", data.read(16))


def certificate_fault(path: str) -> str | None:
    """Returns an explanation if the certificate has expired or is not valid yet.

    Returns None if the certificate is currently valid or cannot be read.
    """
    try:
        with open(path, "rb") as file:
            begins, ends = certificate_dates(file.readline())
    except (OSError, ValueError, LookupError, struct.error):
        return None
    if ends <= time.time():
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ends))
        return f"the certificate {path} expired at {date}: renew it"
    if time.time() < begins:
        return f"the certificate {path} is not valid yet: check the clocks"
    return None
