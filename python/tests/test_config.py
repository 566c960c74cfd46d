"""Tests finding the nodes in an ssh_config, reloading the file, and slow connections."""

from __future__ import annotations

import random
import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness import PATIENCE, Cluster, next_line, running, ssh_children, until

import paxos
from paxos import Client

NAMES = ["n1", "n2", "n3", "n4", "gate", "door", "web"]


def generate(dice: random.Random, folder: Path) -> Path:
    """Generates a random ssh_config in which exactly the cluster's nodes use port 7000."""
    def line(keyword: str, *words: str) -> str:
        if not keyword.startswith("Proxy"):
            words = (*(dice.choice(["%s", "%s", '"%s"']) % word for word in words),
                     dice.choice(["", "", "# n4"]))
        return (dice.choice(["", "", "  ", "\t"])
                + dice.choice([keyword, keyword.lower(), keyword.upper()])
                + dice.choice([" ", " ", "\t", "=", " = "]) + " ".join(words) + newline)

    def included(name: str, text: str) -> str:
        (folder / f"{name}.conf").write_text(text)
        path = folder / (name + dice.choice([".conf", ".c*"]))
        return line("Match", "all") + line("Include", str(path))

    newline, has_aliases = dice.choice(["\n", "\r\n"]), dice.random() < 0.6
    nodes = dice.sample(NAMES[:4], dice.randint(1, 4))
    blocks = [line("Host", "*", "!web") + line("User", "app"), "# Host n4" + newline,
              line("Match", "originalhost", "web") + line("Port", "80"),
              included("personal", line("Host", "web") + line("HostName", "127.0.0.9"))]
    if not has_aliases:
        blocks.append(line("Host", *nodes) + line("Port", "7000"))
    for node in nodes * has_aliases:
        block = line("Host", node) + line("Port", "7000") + line("HostKeyAlias", f"{node}.c.paxos")
        blocks.append(included(node, block) if dice.random() < 0.4 else block)
    top = ""
    if dice.random() < 0.8:
        way = line(*dice.choice([
            ("ProxyJump", "gate"), ("ProxyJump", "me@corp@gate:22"), ("ProxyJump", "door"),
            ("ProxyJump", "[::1]:22,ssh://me@gate"), ("ProxyCommand", "ssh -W %h:%p me@gate"),
            ("ProxyCommand", "sh -c 'exec ssh -Jgate -W %h:%p ::1'")]))
        scope = dice.choice([("Host", "n?"), ("Host", nodes[0]), ("Host", "*", "!gate", "!door"),
                             ("Match", "originalhost", "n*"), None])
        blocks.append(line("Host", "gate", "door") + line("HostName", "127.0.0.8"))
        if scope:
            blocks.append(line(*scope) + way)
        else:
            top = line("Host", "gate", "door") + line("ProxyJump", "none") + line("Host", "*") + way
    dice.shuffle(blocks)
    mark = "\ufeff" * (dice.random() < 0.05)
    (folder / "config").write_text(mark + top + "".join(blocks), encoding="utf-8")
    return folder / "config"


@pytest.mark.parametrize("seed", range(60))
def test_it_finds_the_nodes_that_ssh_resolves(tmp_path: Path, seed: int) -> None:
    config = generate(random.Random(seed), tmp_path)
    runs = {name: subprocess.run(["ssh", "-G", "-F", config, name], capture_output=True, text=True,
                                 timeout=PATIENCE, check=False) for name in NAMES}
    with Client(config, 20) as client:
        if all(run.returncode for run in runs.values()):
            assert config.read_text("utf-8").startswith("\ufeff"), runs
            with pytest.raises(paxos.LocalError, match="line 1"):
                client.get("k")
            return
        assert sorted(client.nodes) == [n for n in NAMES if "\nport 7000\n" in runs[n].stdout]
        for node in client.nodes:
            has_proxy = re.search("(?m)^proxy(jump|command) ", runs[node].stdout)
            assert client._is_indirect(node) == bool(has_proxy)


@pytest.mark.parametrize("text, nodes", [
    ("Host a\nProxyCommand ssh a nc ::1 22\nHost b\n", "a b"),
    ("Host a\nHostKeyAlias a.c.paxos\nHost b\nProxyCommand ssh a nc ::1 22\n", "a b"),
    ("Host a\nHostKeyAlias a.c.paxos\nhost web\n", "a"),
    ("Host web\nHost forge\nUser git\nHost a\nHostKeyAlias a.c.paxos\n", "a web"),
    ("Host gate\nHostKeyAlias gate\nHost a\nProxyJump gate\n", "a"),
    ("Host far\nHost gate\nProxyJump far\nHost a\nProxyJump gate\n", "a"),
    ("Include FOLDER/other\nHost a\nHostKeyAlias a.c.paxos\n", "a"),
    ("Include FOLDER/*\n", "x"),
])
def test_what_is_a_node(tmp_path: Path, text: str, nodes: str) -> None:
    (tmp_path / "other").write_text("Host x\nHostKeyAlias x.other.paxos\n")
    (tmp_path / "config").write_text(text.replace("FOLDER", str(tmp_path)))
    assert list(Client(tmp_path / "config").nodes) == nodes.split()


def test_it_follows_the_file(cluster: Cluster, tmp_path: Path, key: str) -> None:
    def only(node: str) -> str:
        return re.sub(rf"(?m)^Host (?!{node}$)n\d", "Host unused*", cluster.config.read_text())
    config = tmp_path / "config"
    config.write_text(only("n1"))
    with Client(config, 30) as client, client.watch(key) as events:
        client.put(key, "1")
        assert next(events).value == b"1" and list(client.nodes) == ["n1"]
        config.write_text("")
        assert client.get(key).value == b"1"
        with pytest.raises(paxos.LocalError, match="no longer has n1"):
            client.export(key)
        config.write_text(only("n2"))
        with cluster.hung("n1"):
            client.put(key, "2")
            event = events.poll(PATIENCE)
            assert event and event.value == b"2" and list(client.nodes) == ["n2"]


RELAY = """
import os, select, socket, sys, time
time.sleep(float(sys.argv[2]))
node = socket.create_connection(("127.0.0.1", int(sys.argv[1]))).detach()
while data := os.read(source := select.select([0, node], [], [])[0][0], 4096):
    os.write(1 if source else node, data)
"""


@pytest.mark.parametrize("delays", [(5, 5, 5), (600, 0, 0)])
def test_slow_and_dead_ways(cluster: Cluster, tmp_path: Path, key: str,
                            delays: tuple[int, ...]) -> None:
    (tmp_path / "relay.py").write_text(RELAY)
    ways = [f"Host {node}\nProxyCommand {sys.executable} {tmp_path}/relay.py %p {delay}\n"
            for node, delay in zip(cluster.nodes, delays)]
    (tmp_path / "config").write_text("".join(ways) + cluster.config.read_text())
    # The timeout per node is 4 s, which is shorter than the delay of a slow relay.
    with Client(tmp_path / "config", 12) as client:
        revision = client.put(key, "v")
        assert client.watch(key, from_revision=revision).poll(PATIENCE)


@pytest.mark.parametrize("end", ["client.close()", "pass", "os._exit(0)"])
@pytest.mark.parametrize("call", ["put(key, 'v')", "import_lines(lines)"])
def test_an_unused_login_finishes_but_sends_no_request(cluster: Cluster, client: Client, key: str,
                                                       tmp_path: Path, call: str, end: str) -> None:
    client.put(key, "v")
    lines = client.export(key)
    client.delete(key)
    (tmp_path / "relay.py").write_text(RELAY)
    (tmp_path / "login").write_text(
        f"cd {tmp_path}; touch started; until [ -e go ]; do sleep 0.05; done; touch finished\n"
        f"exec {sys.executable} relay.py $1 0")
    way = f"ProxyCommand sh {tmp_path}/login %p\n"
    (tmp_path / "config").write_text(way + cluster.config.read_text())
    with cluster.program(f"""
        client, key, lines = paxos.Client("{tmp_path}/config", 60), {key!r}, {lines!r}
        threading.excepthook = lambda _: None
        threading.Thread(target=lambda: client.{call}, daemon=True).start()
        print("called")
        sys.stdin.read()
        {end}
    """, SHELL="/bin/false") as program:
        next_line(program)
        until((tmp_path / "started").exists)
        its = ssh_children(program.pid)
        program.communicate(timeout=PATIENCE)
    (tmp_path / "go").touch()
    until(lambda: not running(its))
    assert its and (tmp_path / "finished").exists() and client.count(key) == 0


def test_only_the_port_of_a_node_is_probed(tmp_path: Path) -> None:
    (tmp_path / "config").write_text(
        "HostName 127.0.0.1\nPort 7\nHost a\nHostKeyAlias a.c.paxos\nHost sshd\n")
    config = Client(tmp_path / "config")._config
    assert config and list(map(config.address, config.nodes)) == [("127.0.0.1", 7), None]


@pytest.mark.parametrize("text, error, logins", [
    ("Host key verification failed.", paxos.LocalError, 3),
    ("Received disconnect: Too many authentication failures", paxos.Denied, 1)])
def test_a_hopeless_login_is_not_retried(cluster: Cluster, tmp_path: Path, text: str,
                                         error: type[paxos.Error], logins: int) -> None:
    way = f"ProxyCommand sh -c 'echo >>{tmp_path}/logins; echo {text} >&2'\n"
    (tmp_path / "config").write_text(way + cluster.config.read_text())
    with Client(tmp_path / "config", 20) as client, pytest.raises(error, match=text):
        client.get("k")
    assert len((tmp_path / "logins").read_text()) == logins


@pytest.mark.parametrize("kind, dates, fault", [
    ("ed25519", "20200101:20200615", "expired at 2020-06-1"), ("ecdsa", "+1d:+2d", "not valid yet"),
    ("rsa", "-2d:-1d", "expired at"), ("ed25519", "-1d:+1d", "check the key")])
def test_a_refusal_names_the_dates_of_a_certificate(cluster: Cluster, tmp_path: Path, kind: str,
                                                    dates: str, fault: str) -> None:
    for words in ["-t", kind, "-N", "", "-f", "id"], ["-s", "id", "-I", "me", "-V", dates, "id"]:
        subprocess.run(["ssh-keygen", "-q", *words], cwd=tmp_path, check=True)
    text = re.sub("IdentityFile .*", f"IdentityFile {tmp_path}/id", cluster.config.read_text())
    text = re.sub("CertificateFile .*", f"CertificateFile {tmp_path}/id-cert.pub", text)
    (tmp_path / "config").write_text(text)
    with Client(tmp_path / "config", 20) as client, pytest.raises(paxos.Denied, match=fault):
        client.get("k")
