"""Runs podman with storage, settings and a name server of its own, and has what the checks share.

The caller must be root, in network, mount and PID namespaces of its own.
"""

import json
import os
import re
import shlex
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TypeVar

PROJECT = Path(__file__).resolve().parents[2]
APPLICATION = sys.executable, str(Path(__file__).with_name("application.py"))
PYTHON_MOUNTS = [f"{path}:{path}:ro" for path in sorted({"/usr", "/lib", "/lib64", sys.prefix, sys.base_prefix, str(Path(__file__).parent)}) if os.path.exists(path)]
CONFIG = "/app/etc/zeo.conf"
RESTORE = "zeoraid", "restore", "-config", CONFIG
OUTSIDE = "192.0.2.100"  # this process, in none of the engine's networks
USER = 500
TIMEOUT = 180  # seconds for each command and each wait
START = time.monotonic()
GO_ENVIRONMENT = dict(os.environ)  # the engine changes HOME, below which Go has its caches

SETTINGS = """
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"] # the defaults exceed what a container can grant
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
"""
STORAGE = """
[storage]
driver = "overlay"
graphroot = "/var/lib/containers/storage"
runroot = "/run/storage"
"""

T = TypeVar("T")


class Failure(Exception):
    """A command has failed, or a condition does not hold."""


def section(title: str) -> None:
    print(f"== containers: {title} ({time.monotonic() - START:.0f} s)", flush=True)


def run(*command: str | Path, cwd: Path | None = None, statuses: Collection[int] = (0,)) -> str:
    """Returns the standard output of a command, or both outputs if its status is a permitted failure."""
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode not in statuses:
        raise Failure(f"{' '.join(map(str, command))}: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout + (done.stderr if done.returncode else "")


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def retry(attempt: Callable[[], T]) -> T:
    """Calls attempt until it succeeds."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return attempt()
        except (Failure, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


def suggested(output: str) -> list[str]:
    """Returns the last command that output suggests."""
    require(", run: " in output, f"no command in: {output}")
    return shlex.split(re.findall(r", run: (.*)", output)[-1])


def manual(page: str, words: str) -> str:
    """Returns the first block of commands in a page of the manual that contains words."""
    blocks: list[str] = [b for b in re.findall(r"```sh\n(.*?)```", (PROJECT / "docs" / page).read_text(), re.DOTALL) if words in b]
    require(blocks, f"{page} has no block with {words!r}")
    return blocks[0]


def shows(page: str, words: str, output: str) -> None:
    """Fails unless the manual shows this output for the block of commands that contains words."""
    command = ["go", "run", "./internal/testkit/manual/shows", page, words]
    done = subprocess.run(command, cwd=PROJECT, env=GO_ENVIRONMENT, input=output, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    require(done.returncode == 0, done.stderr)


def give(path: Path) -> Path:
    """Gives a file or a tree to the image's user."""
    run("chown", "-R", f"{USER}:{USER}", path)
    return path


class Engine:
    """podman with the image zeoraid."""

    def __init__(self, context: Path, work: Path) -> None:
        self.work = work
        self.names: dict[str, list[str]] = {}  # what the name server knows, by address
        self._isolate()
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((OUTSIDE, 53))
        threading.Thread(target=self._serve_dns, args=[server], daemon=True).start()
        run("podman", "build", "--pull=never", "--layers=false", "--format=docker", "--tag=zeoraid", context)

    def _isolate(self) -> None:
        for name in list(os.environ):
            if name.lower().endswith("_proxy") or name.startswith(("DOCKER_", "COMPOSE_", "CONTAINER", "AWS_", "XDG_", "ZEO", "HELM_", "KUBE")):
                del os.environ[name]
        os.environ["HOME"] = str(self.work)
        for variable, text in ("CONTAINERS_CONF", SETTINGS), ("CONTAINERS_STORAGE_CONF", STORAGE), ("CONTAINERS_REGISTRIES_CONF", ""):
            (self.work / variable).write_text(text)
            os.environ[variable] = str(self.work / variable)
        (self.work / "resolv.conf").write_text(f"nameserver {OUTSIDE}\n")
        run("mount", "--bind", self.work / "resolv.conf", "/etc/resolv.conf")
        resolver = Path("/etc/resolv.conf").resolve()
        private = ["/run", "/dev/shm", "/var/lib/containers"]
        if os.path.ismount("/sys/fs/cgroup/memory"):  # with cgroup v1, this keeps the containers under the caller's memory limit
            run("umount", "/sys/fs/cgroup/memory")
            private.append("/sys/fs/cgroup/memory")
        for path in private:
            run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", path)
        if not resolver.exists():  # it was below /run
            resolver.parent.mkdir(parents=True, exist_ok=True)
            resolver.write_text(f"nameserver {OUTSIDE}\n")
        for words in "link set lo up", "link add outside up type bridge", f"address add {OUTSIDE}/32 dev outside":
            run("ip", *words.split())

    def _serve_dns(self, server: socket.socket) -> None:
        while True:
            query, peer = server.recvfrom(4096)
            labels, at = [], 12
            while size := query[at]:
                labels.append(query[at + 1 : at + 1 + size].decode().lower())
                at += size + 1
            known = [address for address, names in list(self.names.items()) if ".".join(labels) in names]
            answers = known if query[at + 1 : at + 3] == b"\0\1" else []  # only type A
            header = query[:2] + struct.pack("!5H", 0x8580 if known else 0x8583, 1, len(answers), 0, 0)
            records = b"".join(struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) for address in answers)
            server.sendto(header + query[12 : at + 5] + records, peer)

    def volume(self, name: str) -> Path:
        """Returns a directory of the image's user."""
        path = self.work / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            give(path)
        return path

    def spawn(self, name: str, *command: str | Path) -> None:
        """Starts a server, which ends with the namespace."""
        with open(self.work / f"{name}.out", "wb") as log:
            subprocess.Popen(command, stdout=log, stderr=log)


def pin_bridges() -> None:
    """Gives each bridge a MAC address of its own. It would borrow a container's, whose loss then cuts the others off."""
    # Another part of the check may remove a bridge or a namespace meanwhile.
    for bridge in json.loads(run("ip", "-json", "link", "show", "type", "bridge")):
        if "address" in bridge:
            run("ip", "link", "set", bridge["ifname"], "address", bridge["address"], statuses=range(256))
    for namespace in Path("/run/netns").glob("*"):
        run("nsenter", f"--net={namespace}", "ip", "neighbour", "flush", "all", statuses=range(256))


class Container:
    """A container that exists in the engine."""

    def __init__(self, name: str) -> None:
        self.name = name

    def address(self) -> str:
        return run("podman", "inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", self.name).strip()

    def pid(self) -> str:
        return run("podman", "inspect", "--format={{.State.Pid}}", self.name).strip()

    def execute(self, *command: str, statuses: Collection[int] = (0,)) -> str:
        return run("podman", "exec", self.name, *command, statuses=statuses)

    def stop(self) -> None:
        """Stops and removes the container, and fails unless it has shut down cleanly."""
        run("podman", "stop", "--time=120", self.name)
        require(run("podman", "wait", self.name).strip() == "0", f"{self.name} has not stopped cleanly")
        run("podman", "rm", self.name)


class Site:
    """An application that remembers its commits, and the hosts that store them."""

    def __init__(self, address: str = "", prefix: tuple[str, ...] = ()) -> None:
        self.address, self.application = address, (*prefix, *APPLICATION)
        self.hosts: dict[str, Container] = {}
        self.committed: list[str] = []
        self.tid = self.oid = ""  # of the last commit

    def make(self, directory: Path) -> None:
        """Writes the volume of an earlier server."""
        self.committed.append("from an earlier server")
        run(*APPLICATION, "make", directory, *self.committed)
        give(directory)

    def commit(self) -> None:
        """Commits, and checks that all earlier commits are still there."""
        self.committed.append(f"commit {len(self.committed)}")
        self.tid, self.oid = retry(lambda: run(*self.application, "commit", self.address, *self.committed)).split()

    def require_last_commit_discarded(self) -> None:
        retry(lambda: run(*self.application, "miss", self.address, self.committed[-1]))

    def await_backup(self, host: Container) -> None:
        def attempt() -> None:
            status = host.execute("zeoraid", "backup", "status", "-json", "-config", CONFIG, "main")
            require(f"{int(self.tid, 16):016x}" in status, f"the backup lacks the last commit: {status}")

        retry(attempt)

    def leader(self, backends: int) -> str:
        """Waits until every host reports that all backends are in sync, and returns the leader."""

        def attempt() -> str:
            leaders = set()
            for host in self.hosts.values():
                status = host.execute("zeoraid", "status")
                require(status.startswith("optimal") and f"{backends} of {backends} backends" in status, status)
                leaders.update(re.findall(r"led by (\S+)", status))
            require(len(leaders) == 1, f"the leaders are {leaders}")
            return str(leaders.pop())

        return retry(attempt)

    def await_member_removal(self) -> None:
        logs = " ".join(f"podman logs {host.name} 2>&1;" for host in self.hosts.values())
        retry(lambda: require("etcd member removed" in run("sh", "-c", logs), "the former host is still an etcd member"))
