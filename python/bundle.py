#!/usr/bin/env python3
"""Generates examples/paxos.py, the single-file client, from the package in python/paxos.

With --check, writes nothing and exits with status 1 if the file is out of date.
"""

from __future__ import annotations

import argparse
import ast
import sys
import textwrap
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent / "paxos"
TARGET = PACKAGE.parent.parent / "examples" / "paxos.py"

# In dependency order: each module comes after the modules that it imports.
MODULES = ["_errors", "_values", "_frames", "_txn", "_txn_frames", "_messages", "_waiting",
           "_session", "_process", "_config", "_target", "_dials", "_certificate", "_channel",
           "_attempt", "_link", "_master", "_probe", "_cluster", "_requests", "_streams", "_calls",
           "_watch", "_sorted", "_view", "_lease", "_register", "_client", "__init__"]

HEADER = '''\
"""A Python client that needs only the package msgpack and OpenSSH's ssh.

Copy this file into your project. See docs/use/python.md for the manual.

python/bundle.py generates it from the modules in python/paxos: make changes there. The client
for asyncio is only in that package.
"""

from __future__ import annotations
'''


def defined_names(node: ast.stmt) -> list[str]:
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
        return [node.name]
    names = (one for one in ast.walk(node) if isinstance(one, ast.Name))
    return [name.id for name in names if isinstance(name.ctx, ast.Store)]


def bundle() -> str:
    unlisted = {path.stem for path in PACKAGE.glob("*.py")} - {"aio", *MODULES}
    if unlisted:
        sys.exit(f"add to MODULES: {', '.join(sorted(unlisted))}")
    imports: set[str] = set()
    from_typing: set[str] = set()
    defined: set[str] = set()
    parts = []
    for module in MODULES:
        source = (PACKAGE / f"{module}.py").read_text(encoding="utf-8")
        tree = ast.parse(source)
        start = tree.body[0].end_lineno
        for node in tree.body[1:]:
            if isinstance(node, ast.Import):
                imports.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                if node.module == "typing":
                    from_typing.update(alias.name for alias in node.names)
                elif node.level and node.module not in MODULES[:MODULES.index(module)]:
                    sys.exit(f"{module}: {node.module} must come earlier in MODULES")
                elif not node.level and node.module != "__future__":
                    sys.exit(f"{module}: write `import {node.module}`")
            else:
                for name in defined_names(node):
                    if name in defined:
                        sys.exit(f"{module}: another module also defines {name}")
                    defined.add(name)
                continue
            start = node.end_lineno
        about = "The public names." if module == "__init__" else ast.get_docstring(tree) or ""
        comment = textwrap.indent(f"---- {module}.py ----\n{about}", "# ", lambda _: True)
        code = "\n".join(source.splitlines()[start:]).strip()
        gap = "\n\n" if code.startswith(("class ", "def ")) else "\n"
        parts.append(comment.replace("# \n", "#\n") + f"\n{gap}{code}\n")
    names = ", ".join(sorted(from_typing))
    typing = textwrap.fill(f"from typing import ({names})", 100, subsequent_indent=" " * 20)
    head = "".join(f"import {name}\n" for name in sorted(imports))
    return f"{HEADER}\n{head}{typing}\n\n" + "\n\n".join(parts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    if not parser.parse_args().check:
        TARGET.write_text(bundle(), encoding="utf-8")
    elif TARGET.read_text(encoding="utf-8") != bundle():
        sys.exit("examples/paxos.py is out of date; run python/bundle.py")


if __name__ == "__main__":
    main()
