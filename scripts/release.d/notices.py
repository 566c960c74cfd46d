#!/usr/bin/env python3
"""Prints the licence notices of everything that is linked into the Linux programs.

It reads the crates of Cargo.lock, the Rust toolchain and this machine's Debian packages, and
compiles nothing. It fails if a notice cannot be found.
"""

from __future__ import annotations

import argparse
import html
import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Iterator, NamedTuple

ROOT = Path(__file__).resolve().parents[2]
TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu")
LICENCE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
CODE_SUFFIXES = {".rs", ".c", ".h", ".py", ".sh", ".toml"}
# These crates are published without a licence file. They declare Apache-2.0, whose text names no
# copyright holder, so the standard text plus their sources' copyright lines is a complete notice.
APACHE_WITHOUT_FILE = {"russh", "russh-cryptovec", "russh-util"}
# These crates refer to the licence file of their repository, which another crate of that repository
# and version contains.
LICENCE_FILE_IN = {"mimalloc": "libmimalloc-sys"}
INTRODUCTION = """\
Third-party notices for paxos and paxos-ctl

The programs contain the software below. A text that occurs again is printed only once.
"""


class Component(NamedTuple):
    """A crate or library that is linked into the programs."""

    title: str
    # Lines such as "Licence: MIT".
    facts: list[str]
    # The licence texts, by file name.
    texts: dict[str, str]


class NoNotice(Exception):
    """A notice cannot be found. The message says how to fix that."""


def run(*command: str) -> str:
    try:
        return subprocess.check_output(command, cwd=ROOT, encoding="utf-8").strip()
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoNotice(f"`{' '.join(command)}` must work here, and failed: {error}") from error


def read(file: Path) -> str:
    data = file.read_bytes()
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError:
        text = data.decode("latin-1")
    return text.replace("\r\n", "\n").strip("\n")


def licence_files(folder: Path) -> dict[str, str]:
    """Returns the licence texts at any depth of a crate, because bundled C code has its own."""
    texts = {}
    for file in sorted(folder.rglob("*")):
        path = file.relative_to(folder)
        named = any(LICENCE_NAME.match(part) for part in path.parts)
        if named and file.is_file() and file.suffix not in CODE_SUFFIXES and read(file).strip():
            texts[str(path)] = read(file)
    return texts


def apache_notice(folder: Path) -> dict[str, str]:
    """Builds the notice for a crate in APACHE_WITHOUT_FILE. Our own LICENSE is Apache-2.0."""
    sources = "\n".join(read(file) for file in folder.rglob("*.rs"))
    holders = sorted(set(re.findall(r"^// (Copyright .*)", sources, re.MULTILINE)))
    texts = {"copyright lines of the sources": "\n".join(holders)} if holders else {}
    return {**texts, "Apache-2.0": read(ROOT / "LICENSE").split("APPENDIX:")[0].rstrip()}


def crates() -> Iterator[Component]:
    # `cargo tree` selects the crates, because `cargo metadata` also lists optional dependencies
    # that are not compiled. Procedural macros are left out, because they run only in the compiler.
    tree = run(
        "cargo", "tree", "--locked", "--quiet", "--prefix=none", "--color=never",
        "--edges=normal,no-proc-macro", *(f"--target={target}" for target in TARGETS),
    )
    linked = re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE)
    metadata = run(
        "cargo", "metadata", "--locked", "--quiet", "--format-version=1",
        *(f"--filter-platform={target}" for target in TARGETS),
    )
    packages = {(package["name"], package["version"]): package
                for package in json.loads(metadata)["packages"]}
    for name, version in sorted(set(linked)):
        package = packages[name, version]
        if package["source"] is None:  # One of this project's own crates.
            continue
        folder = Path(packages[LICENCE_FILE_IN.get(name, name), version]["manifest_path"]).parent
        texts = licence_files(folder)
        if package["license_file"]:
            texts[package["license_file"]] = read(folder / package["license_file"])
        if name in APACHE_WITHOUT_FILE and package["license"] == "Apache-2.0":
            texts = texts or apache_notice(folder)
        if not texts:
            raise NoNotice(
                f"the crate {name} {version} ({package['license']}) has no licence file; use a "
                "version that has one, or see APACHE_WITHOUT_FILE in scripts/release.d/notices.py"
            )
        facts = {
            "Licence": package["license"],
            "Authors": ", ".join(package["authors"]),
            "Source": package["repository"],
        }
        lines = [f"{label}: {value}" for label, value in facts.items() if value]
        yield Component(f"{name} {version}", lines, texts)


def standard_library() -> Component:
    sysroot = Path(run("rustc", "--print", "sysroot"))
    page = min(sysroot.glob("share/doc/rust*/COPYRIGHT-library.html"), default=None)
    if page is None:
        raise NoNotice(f"{sysroot} has no COPYRIGHT-library.html; use a toolchain from rustup")
    text = html.unescape(re.sub(r"<head>.*?</head>|<[^>]*>", "", read(page), flags=re.DOTALL))
    texts = {page.name: re.sub(r"\n\s*\n", "\n\n", text).strip()}
    # For the library's own files, the page has only names such as "MIT OR Apache-2.0". The texts
    # of those licences are in a folder next to the page.
    expressions = " ".join(re.findall("License: (.*)", text))
    for name in sorted(set(re.findall(r"[\w.-]+", expressions))):
        file = page.parent / "licenses" / f"{name}.txt"
        if file.is_file():
            texts[file.name] = read(file)
    return Component("Rust standard library", [f"Notice of: {run('rustc', '--version')}"], texts)


def system_library(title: str, archive: str) -> Component:
    """Returns the copyright file of a static library's Debian package, and the texts it cites."""
    path = Path(run("cc", f"-print-file-name={archive}")).resolve()
    package = run("dpkg-query", "--search", str(path)).split(": ")[0]
    source = run("dpkg-query", "--show", "-f", "${source:Package} ${source:Version}", package)
    file = Path("/usr/share/doc", package.split(":")[0], "copyright")
    if not file.is_file():
        raise NoNotice(f"{file} is missing; install {package} again, with its documentation")
    texts = {"copyright": read(file)}
    for name in sorted(set(re.findall(r"common-licenses/([\w.-]*\w)", texts["copyright"]))):
        texts[name] = read(Path("/usr/share/common-licenses", name))
    return Component(title, [f"Notice of: the source package {source}"], texts)


def render(components: list[Component]) -> str:
    parts = [INTRODUCTION]
    first_use: dict[str, str] = {}
    for title, facts, texts in components:
        parts.append("\n".join(["=" * 80, f"Component: {title}", *facts, ""]))
        for name, text in texts.items():
            normalised = " ".join(text.split())
            if normalised in first_use:
                parts.append(f"--- {name}: the same text as {first_use[normalised]}\n")
            else:
                first_use[normalised] = f"{name} of {title}"
                parts.append(f"--- {name}\n\n{text}\n")
    return "\n".join(parts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dynamic", action="store_true", help="leave out glibc and libgcc")
    dynamic = parser.parse_args().dynamic
    try:
        components = [*crates(), standard_library()]
        if not dynamic:
            components.append(system_library("GNU C Library (glibc)", "libc.a"))
            components.append(system_library("GCC runtime library (libgcc)", "libgcc_eh.a"))
    except (NoNotice, OSError) as error:
        sys.exit(f"notices: {error}")
    sys.stdout.buffer.write(render(components).encode())


if __name__ == "__main__":
    main()
