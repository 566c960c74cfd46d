"""Flips one bit wherever a text is found, as bad hardware does. Part of scripts/monitoring.

damage.py TEXT memory PID     in the heap of a process
damage.py TEXT files FILE…    in files
"""

import os
import re
import sys


def damage(path, start, end, text):
    """Answers how often the text stood in that part of the file."""
    with open(path, "r+b", buffering=0) as file:
        content = os.pread(file.fileno(), end - start, start)
        places = [found.start() for found in re.finditer(re.escape(text), content)]
        for place in places:
            os.pwrite(file.fileno(), bytes([text[0] ^ 1]), start + place)
    return len(places)


def heap(pid):
    with open(f"/proc/{pid}/maps") as maps:
        for addresses, mode, _, _, inode, *_ in map(str.split, maps):
            if mode == "rw-p" and inode == "0":
                yield f"/proc/{pid}/mem", *(int(one, 16) for one in addresses.split("-"))


def main(text, kind, *names):
    if kind == "memory":
        parts = heap(*names)
    else:
        parts = [(name, 0, os.path.getsize(name)) for name in names]
    if not sum(damage(*part, text.encode()) for part in parts):
        sys.exit(f"monitoring: {text} is not in the {kind} of {' '.join(names)}")


main(*sys.argv[1:])
