"""Simulates the applications of scripts/operations, whose files only paxos-ctl writes.

Unlike the other simulated users, an application has its own known_hosts and ssh_config. It gets new
files only when an operator or the renewal job writes them, to a folder or to a Kubernetes Secret.
"""

from __future__ import annotations

import base64
import json
import os
from dataclasses import dataclass, replace
from pathlib import Path

from model import MAYBE, NO, YES, Bounds, Certificate, Model
from sequence import SECRET_APPLICATION

SECRET_FILE = Path("secret.json")
# The folder in which a Secret's ssh_config expects its other files.
MOUNT_POINT = "/etc/paxos-client"
# A stand-in for kubectl that stores one Secret. HOME is the sequence's folder.
KUBECTL = f"""#!/bin/sh
case $1 in
apply) tee "$HOME/new-secret" && mv "$HOME/new-secret" "$HOME/{SECRET_FILE}" ;;
get) cat "$HOME/{SECRET_FILE}" 2>/dev/null || true ;;
*) exit 1 ;;
esac
"""


def install_kubectl() -> None:
    path = Path("tools/kubectl").absolute()
    path.parent.mkdir()
    path.write_text(KUBECTL)
    path.chmod(0o755)
    os.environ["PATH"] = f"{path.parent}:{os.environ['PATH']}"


@dataclass
class Application:
    name: str
    certificate: Certificate | None = None  # the one in its folder
    # Whether a rotation must stop until the application has its new files. That is impossible if
    # its certificate is not recorded on the hosts, or if a CA's key is lost.
    is_protected: bool = False

    @property
    def folder(self) -> Path:
        return Path("applications", self.name).absolute()

    def renewal_flags(self) -> list[str]:
        """Returns the flags with which `keys renew` writes this application's files."""
        if self.name == SECRET_APPLICATION:
            return ["--secret", f"{self.name}=shop/client"]
        return ["--write-to", f"{self.name}={self.folder}"]

    def mount_secret(self) -> None:
        """Unpacks the Secret into the folder, as the kubelet would."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, data in json.loads(SECRET_FILE.read_text())["data"].items():
            text = base64.b64decode(data).decode().replace(MOUNT_POINT, str(self.folder))
            (self.folder / name).touch(mode=0o600)
            (self.folder / name).write_text(text)

    def load(self) -> str | None:
        """Returns the text of the certificate that the application would use now."""
        if self.name == SECRET_APPLICATION and SECRET_FILE.exists():
            self.mount_secret()
        path = self.folder / f"{self.name}-cert.pub"
        return path.read_text() if path.exists() else None

    def bounds(self, model: Model, now: float) -> Bounds:
        if not self.certificate:
            return NO
        if self.is_protected:
            # Dropping the certificate's CA is no excuse for a lockout.
            return model.certified(replace(self.certificate, trusted=YES), now)
        return model.certified(self.certificate, now) & MAYBE
