"""Runs containers of an image without an engine: each in its own namespaces, on a bridge with DNS.

The caller must be root, in network, mount and PID namespaces of its own.
"""

import itertools
import json
import os
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

BRIDGE = "10.88.0.1"
TIMEOUT = 180  # seconds for each command and each wait

T = TypeVar("T")


class Failure(Exception):
    """A command has failed, or a condition does not hold."""


def run(*command: str | Path, env: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode:
        raise Failure(f"{' '.join(map(str, command))}: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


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
        time.sleep(0.3)


class Image:
    """An image that buildah has built from a context."""

    def __init__(self, context: Path, work: Path) -> None:
        buildah: list[str | Path] = ["buildah", "--root", work / "images", "--runroot", work / "run", "--storage-driver", "vfs"]
        # By default, buildah asks for limits that a container cannot grant.
        options = ["--isolation", "chroot", "--format", "docker", "--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024"]
        arch = run("dpkg", "--print-architecture").strip()
        run(*buildah, "bud", *options, "--build-arg", f"TARGETARCH={arch}", "--tag", "zeoraid", context)
        config = json.loads(run(*buildah, "inspect", "--type", "image", "zeoraid"))["Docker"]["config"]
        self.root = Path(run(*buildah, "mount", run(*buildah, "from", *options, "--pull-never", "zeoraid").strip()).strip())
        self.env = dict(pair.split("=", 1) for pair in config["Env"])
        self.command: list[str] = config["Cmd"]
        self.directory: str = config["WorkingDir"]
        self.user = int(config["User"].split(":")[0])


@dataclass
class Spec:
    """What an orchestrator asks of a container."""

    name: str
    env: dict[str, str]
    mounts: dict[str, Path]  # by path in the container
    read_only: bool = False
    command: list[str] | None = None


class Machine:
    """The network and the containers in it."""

    def __init__(self, image: Image, work: Path) -> None:
        self.image, self.work = image, work
        self.names: dict[str, list[str]] = {}  # the published DNS names, by address
        self.numbers = itertools.count(2)
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "bridge0", "type", "bridge")
        run("ip", "address", "add", f"{BRIDGE}/24", "dev", "bridge0")
        run("ip", "link", "set", "bridge0", "address", "02:00:00:00:00:01", "up")
        run("mount", "-t", "tmpfs", "tmpfs", "/run")  # for "ip netns"
        self.resolver = work / "resolv.conf"
        self.resolver.write_text(f"nameserver {BRIDGE}\n")
        run("mount", "--bind", self.resolver, "/etc/resolv.conf")
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((BRIDGE, 53))
        threading.Thread(target=self._serve_dns, args=[server], daemon=True).start()

    def _serve_dns(self, server: socket.socket) -> None:
        while True:
            query, peer = server.recvfrom(512)
            labels, at = [], 12
            while size := query[at]:
                labels.append(query[at + 1 : at + 1 + size].decode().lower())
                at += size + 1
            known = [address for address, names in list(self.names.items()) if ".".join(labels) in names]
            answers = known if query[at + 1 : at + 3] == b"\0\1" else []  # only type A
            header = query[:2] + struct.pack("!5H", 0x8580 if known else 0x8583, 1, len(answers), 0, 0)
            records = b"".join(struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) for address in answers)
            server.sendto(header + query[12 : at + 5] + records, peer)


class Container:
    """A running container. Each gets an address that no earlier one had."""

    def __init__(self, machine: Machine, spec: Spec) -> None:
        self.machine, self.spec = machine, spec
        number = next(machine.numbers)
        self.address, self.link = f"10.88.0.{number}", f"c{number}"
        run("ip", "netns", "add", self.link)
        run("ip", "link", "add", self.link, "master", "bridge0", "up", "type", "veth", "peer", "name", "eth0", "netns", self.link)
        for words in f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up":
            run("ip", "-n", self.link, *words.split())
        image, root = machine.image, self._make_root()
        self.env = image.env | spec.env
        with open(machine.work / f"{spec.name}.log", "ab") as log:
            self.process = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{self.link}", "unshare", "--pid", "--fork", "--mount-proc", f"--root={root}", f"--wd={image.directory}",
                 *self._as_user(spec.command or image.command)], env=self._environment(), stdout=log, stderr=log)
        if (spec.command or image.command)[0] == image.command[0]:
            self.pid = retry(self._first_process)

    def _make_root(self) -> Path:
        root = self.machine.work / self.link
        run("cp", "--archive", "--link", self.machine.image.root, root)
        (root / "proc").mkdir(exist_ok=True)
        mounts = {"/dev/null": Path("/dev/null"), "/etc/resolv.conf": self.machine.resolver} | self.spec.mounts
        for path, source in mounts.items():
            target = root / path[1:]
            (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            target.touch()
        run("mount", "--bind", "-o", "ro" if self.spec.read_only else "rw", root, root)
        for path, source in mounts.items():
            run("mount", "--bind", source, root / path[1:])
        return root

    def _as_user(self, command: list[str]) -> list[str]:
        return [f"--setuid={self.machine.image.user}", f"--setgid={self.machine.image.user}", *command]

    def _environment(self) -> dict[str, str]:
        return self.env | {"PATH": self.env["PATH"] + ":" + os.environ["PATH"]}  # the second part finds nsenter and unshare

    def _first_process(self) -> int:
        return int(run("pgrep", "--parent", str(self.process.pid), "--exact", self.machine.image.command[0]))

    def execute(self, *command: str, **env: str) -> str:
        return run("nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--root", "--wd", *self._as_user(list(command)), env=self._environment() | env)

    def publish(self, names: list[str]) -> None:
        self.machine.names[self.address] = names

    def stop(self) -> None:
        os.kill(self.pid, signal.SIGTERM)
        self.wait()

    def wait(self) -> None:
        require(self.process.wait(TIMEOUT) == 0, f"{self.spec.name} has not stopped cleanly")
        self._disconnect()

    def lose(self) -> None:
        """Ends the container as the loss of its node does, without a last packet."""
        self._disconnect()
        os.kill(self.pid, signal.SIGKILL)
        self.process.wait(TIMEOUT)

    def _disconnect(self) -> None:
        run("ip", "link", "delete", self.link)
        self.machine.names.pop(self.address, None)
