"""Reads the trust bundles and the certificates of a cluster, for scripts/operations."""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import re
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple


def fingerprint_of(public_line: str) -> str:
    """Returns the SHA-256 fingerprint of a public key in OpenSSH's format."""
    digest = hashlib.sha256(base64.b64decode(public_line.split()[1])).digest()
    return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")


class Ca(NamedTuple):
    role: str  # "root", "host", "peer" or "operator"
    stage: str  # "current", except for a second CA of the same role during a rotation
    fingerprint: str


@dataclass(frozen=True)
class Bundle:
    """A trust bundle: the signed list of trusted CAs and of revocations that every node holds."""

    cas: frozenset[Ca]
    revocations: frozenset[str]

    @staticmethod
    def read(path: Path) -> Bundle:
        text = path.read_text()
        cas = re.findall(r"^authority (\w+) (\w+) (.*)", text, re.M)
        return Bundle(frozenset(Ca(role, stage, fingerprint_of(key)) for role, stage, key in cas),
                      frozenset(re.findall(r"^revoked (.*)", text, re.M)))

    def keys(self) -> set[str]:
        """Returns the fingerprints of the trusted CAs."""
        return {ca.fingerprint for ca in self.cas}

    def keys_of(self, role: str) -> set[str]:
        return {ca.fingerprint for ca in self.cas if ca.role == role}

    def revoked_keys(self) -> set[str]:
        return {line.removeprefix("key ") for line in self.revocations if line.startswith("key ")}

    def is_rotating(self) -> bool:
        return len(self.cas) > len({ca.role for ca in self.cas})


class CertificateFields(NamedTuple):
    key: bytes  # the certified public key
    serial: int
    permissions: str
    expires: int  # in seconds since 1970
    signer: str  # the fingerprint of the CA
    lifetime: int  # in seconds
    is_restricted: bool  # whether it has an option such as source-address
    stamp: bytes  # identifies the last revocation of the name before this certificate, if any

    def terms(self) -> tuple[bytes, str, bool, bytes]:
        """Returns what a renewal must not change."""
        return self.key, self.permissions, self.is_restricted, self.stamp


def read_string(stream: io.BytesIO) -> bytes:
    """Reads a length and that many bytes."""
    return stream.read(int.from_bytes(stream.read(4), "big"))


@functools.lru_cache(maxsize=None)
def parse_certificate(text: str) -> CertificateFields:
    """Decodes an Ed25519 certificate in OpenSSH's format."""
    stream = io.BytesIO(base64.b64decode(text.split()[1]))
    _key_type, _nonce, key = (read_string(stream) for _ in range(3))
    serial, _certificate_type = struct.unpack(">QI", stream.read(12))
    _key_id = read_string(stream)
    principals = io.BytesIO(read_string(stream))
    valid_after, expires = struct.unpack(">QQ", stream.read(16))
    options, extensions, _reserved, ca_key = (read_string(stream) for _ in range(4))
    # Each permission is a principal of the form right:CLUSTER:PERMISSION.
    names = [name.decode() for name in iter(lambda: read_string(principals), b"")]
    permissions = ",".join(name.split(":", 2)[2] for name in names if name.startswith("right:"))
    signer = fingerprint_of(f"ssh-ed25519 {base64.b64encode(ca_key).decode()}")
    stamp = re.search(rb"revocation-epoch@paxos.{8}([\d-]+)", extensions, re.S)
    return CertificateFields(key, serial, permissions, expires, signer, expires - valid_after,
                             bool(options), stamp[1] if stamp else b"")
