"""Runs `ansible-inventory --list` for the inventory in each folder listed on standard input.

The result goes to listed.json in that folder. Importing Ansible takes longer than listing, so it is
done once. Each inventory is listed in a forked process, because Ansible caches what it has read.
"""

import os
import sys

from ansible.cli.inventory import InventoryCLI
from ansible.inventory.manager import InventoryManager
from ansible.parsing.dataloader import DataLoader
from ansible.vars.manager import VariableManager


def list_inventory(*args):
    """Runs `ansible-inventory --list` in this process, and returns its exit status."""
    try:
        InventoryCLI(["ansible-inventory", "--list", *args]).run()
    except SystemExit as stop:
        return stop.code or 0
    return 1


folders = sys.stdin.read().splitlines()
# Load Ansible's plugins once with a dummy inventory, so that the child processes inherit them.
loader = DataLoader()
inventory = InventoryManager(loader=loader, sources=["nobody,"])
VariableManager(loader=loader, inventory=inventory).get_vars(host=inventory.get_host("nobody"))
for folder in folders:
    child = os.fork()
    if child == 0:
        status = 1
        try:
            file = os.path.join(folder, "hosts.yml")
            status = list_inventory("-i", file, "--output", os.path.join(folder, "listed.json"))
        except Exception as error:
            print(f"{folder}: {error}", file=sys.stderr)
        finally:
            sys.stderr.flush()
            os._exit(status)
    os.waitpid(child, 0)
