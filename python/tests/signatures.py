#!/usr/bin/env python3
"""Checks that the Python client still accepts every call that a released client accepted.

Each file in released/ lists the public interface of one release. Each line is a "fact", such as a
function signature or a base class. Every fact must still hold for both the package and
examples/paxos.py. Additions to the interface are allowed. No cluster is needed.

Remove a fact only together with an upgrade step in the changelog. Generate the list for a new
release with --print.
"""

from __future__ import annotations

import argparse
import ast
import functools
import importlib.util
import inspect
import sys
from inspect import Parameter
from pathlib import Path
from types import ModuleType
from typing import Any, Callable, Iterator

HERE = Path(__file__).resolve().parent
PACKAGE = HERE.parent / "paxos" / "__init__.py"
BUNDLE = HERE.parent.parent / "examples" / "paxos.py"

# Only the client instantiates these classes, so their constructors are not public API.
CREATED_BY_CLIENT = {"Watch", "aio.Lease", "aio.Opening", "aio.Watch"}

# The special methods that `with`, `for` and `await` call.
PROTOCOLS = {"__enter__", "__exit__", "__iter__", "__next__", "__aenter__", "__aexit__",
             "__aiter__", "__anext__", "__await__"}

POSITIONAL = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD
VARIADIC = Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD


def load(name: str, path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec and spec.loader, path
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def interface(path: Path) -> list[str]:
    """Returns the facts for the client at `path`, a package's __init__.py or a single file."""
    is_package = path.name == "__init__.py"
    root = load("paxos_package" if is_package else "paxos_file", path)
    modules = {"": root}
    if is_package:
        modules["aio."] = importlib.import_module(f"{root.__name__}.aio")
    exported = {prefix + name: getattr(module, name)
                for prefix, module in modules.items() for name in public_names(module)}
    facts: list[str] = []
    for name, value in sorted(exported.items()):
        if inspect.isclass(value):
            facts += class_facts(name, value, exported)
        elif inspect.isfunction(value):
            facts.append(function_fact(name, value, is_method=False))
        else:
            facts += value_facts("name", name, value)
    return facts


def public_names(module: ModuleType) -> list[str]:
    if hasattr(module, "__all__"):
        return list(module.__all__)
    imported = {alias.asname or alias.name for node in syntax(module).body
                if isinstance(node, (ast.Import, ast.ImportFrom)) for alias in node.names}
    return [name for name in vars(module) if not name.startswith("_") and name not in imported]


@functools.lru_cache(maxsize=None)
def syntax(module: ModuleType) -> ast.Module:
    return ast.parse(inspect.getsource(module))


def value_facts(kind: str, name: str, value: object) -> Iterator[str]:
    yield f"{kind} {name}"
    if isinstance(value, (str, bytes, int, float)):
        yield f"constant {name} = {value!r}"


def is_prose(parameter: Parameter) -> bool:
    """Returns whether this is an error's default hint, which may be reworded between releases."""
    return parameter.name == "hint" and isinstance(parameter.default, str)


def function_fact(name: str, function: Callable[..., object], is_method: bool) -> str:
    parameters = list(inspect.signature(function).parameters.values())[int(is_method):]
    bare = inspect.Signature([
        one.replace(annotation=Parameter.empty,
                    default="..." if is_prose(one) else one.default) for one in parameters])
    return f"{'async ' * inspect.iscoroutinefunction(function)}def {name}{bare}"


def class_facts(name: str, cls: Any, exported: dict[str, Any]) -> Iterator[str]:
    yield f"class {name}"
    package = cls.__module__.partition(".")[0]
    own = [base for base in cls.__mro__ if base.__module__.partition(".")[0] == package]
    for base in cls.__mro__[1:-1]:
        if base not in own:
            yield f"base {name}: {base.__module__}.{base.__name__}"
        yield from (f"base {name}: {other}" for other in exported if exported[other] is base)
    # A new field breaks programs that unpack or build the tuple, so all fields are one fact.
    fields = getattr(cls, "_fields", ())
    if fields:
        yield f"fields {name}: {', '.join(fields)}"
    members = {member: value for base in reversed(own) for member, value in vars(base).items()}
    attributes = {attribute for base in own for attribute in instance_attributes(base)}
    special = PROTOCOLS if name in CREATED_BY_CLIENT else {"__init__", *PROTOCOLS}
    for member in sorted({*members, *attributes} - {*fields}):
        if member in special or not member.startswith("_"):
            yield from member_facts(f"{name}.{member}", members.get(member))


def member_facts(name: str, value: Any) -> Iterator[str]:
    if isinstance(value, (staticmethod, classmethod)):
        yield "static " + function_fact(name, value.__func__, isinstance(value, classmethod))
    elif inspect.isfunction(value):
        yield function_fact(name, value, is_method=True)
    elif isinstance(value, property) and not value.fset:
        yield f"read-only attribute {name}"
    else:
        yield from value_facts("attribute", name, value)


def instance_attributes(cls: type) -> Iterator[str]:
    """Finds instance attributes in the source code, because instantiating would need a cluster."""
    for node in syntax(sys.modules[cls.__module__]).body:
        if isinstance(node, ast.ClassDef) and node.name == cls.__name__:
            for line in node.body:
                if isinstance(line, ast.AnnAssign) and isinstance(line.target, ast.Name):
                    yield line.target.id
            for part in ast.walk(node):
                if isinstance(part, ast.Attribute) and isinstance(part.ctx, ast.Store):
                    if getattr(part.value, "id", None) == "self":
                        yield part.attr


def parameters_of(fact: str) -> list[Parameter]:
    function = eval(f"lambda {fact.partition('(')[2][:-1]}: None", {})
    return list(inspect.signature(function).parameters.values())


def accepts_calls(old: list[Parameter], new: list[Parameter]) -> bool:
    """Returns whether every valid call to `old` is valid for `new`, with the same meaning."""
    unmatched = list(new)
    for index, was in enumerate(old):
        if was.kind in VARIADIC:
            # A new positional parameter would take the first argument of *args.
            found = [now for at, now in enumerate(new) if now.kind == was.kind
                     and (at == index or now.kind == Parameter.VAR_KEYWORD)]
        elif was.kind == Parameter.POSITIONAL_ONLY:
            found = [now for now in new[index:index + 1] if now.kind in POSITIONAL]
        else:
            places = new if was.kind == Parameter.KEYWORD_ONLY else new[index:index + 1]
            found = [now for now in places if now.name == was.name
                     and now.kind in (was.kind, Parameter.POSITIONAL_OR_KEYWORD)]
        if not found or was.default not in (Parameter.empty, found[0].default):
            return False
        unmatched.remove(found[0])
    return all(now.kind in VARIADIC or now.default is not Parameter.empty for now in unmatched)


def broken(released: list[str], today: list[str]) -> Iterator[str]:
    """Yields a message for each released fact that no longer holds."""
    functions = {fact.partition("(")[0]: fact for fact in today if "def " in fact}
    for fact in released:
        if fact in today or fact.replace("read-only ", "", 1) in today:
            continue
        now = functions.get(fact.partition("(")[0])
        if now is None:
            yield f"`{fact}` is gone or has changed"
        elif not accepts_calls(parameters_of(fact), parameters_of(now)):
            yield f"`{fact}` is now `{now}`"


def check() -> list[str]:
    lists = sorted((HERE / "released").glob("*.txt"))
    assert lists, "released/ has no lists"
    problems = []
    for client in PACKAGE, BUNDLE:
        today = interface(client)
        for path in lists:
            # The single-file version does not include the asyncio client.
            released = [line for line in path.read_text(encoding="utf-8").splitlines()
                        if not line.startswith("#") and (client == PACKAGE or " aio." not in line)]
            problems += [f"{client.relative_to(HERE.parent.parent)} breaks {path.stem}: {problem}"
                         for problem in broken(released, today)]
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--print", nargs="?", const=PACKAGE, type=Path, metavar="CLIENT",
                        help="print the list of the package, or of this __init__.py or paxos.py")
    client = parser.parse_args().print
    sys.dont_write_bytecode = True
    if client:
        print("\n".join(interface(client)))
    else:
        sys.exit("\n".join(check()) or None)


if __name__ == "__main__":
    main()
