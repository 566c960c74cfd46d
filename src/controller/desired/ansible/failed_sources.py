"""An Ansible inventory plugin that records the sources that have failed.

It is tried after the plugin for scripts and before those for YAML and INI. The paths go to the file
`failed` next to this one, each followed by a NUL.
"""

import os
from pathlib import Path

from ansible.errors import AnsibleError  # type: ignore[import-not-found]
from ansible.parsing.dataloader import DataLoader  # type: ignore[import-not-found]
from ansible.plugins.inventory import BaseInventoryPlugin  # type: ignore[import-not-found]

RECORD = Path(__file__).with_name("failed")
# The file's existence shows that Ansible has loaded this plugin.
RECORD.touch()


class InventoryModule(BaseInventoryPlugin):  # type: ignore[misc]
    NAME = "paxos_failed_sources"

    def verify_file(self, path: str) -> bool:
        """Accepts a program, which has failed if it gets here, and a file with invalid JSON."""
        with open(path, "rb") as source:
            start = source.read(256).lstrip()
        if not start and path.endswith(".json"):
            return True
        if start.startswith(b"{"):
            try:
                DataLoader().load_from_file(path)
            except AnsibleError:
                return True
        return start.startswith((b"#!", b"\x7fELF"))

    def parse(self, inventory: object, loader: object, path: str, cache: bool = True) -> None:
        with RECORD.open("ab") as record:
            record.write(os.fsencode(path) + b"\0")
