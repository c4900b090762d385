"""Follows docs/guide/cluster.md with the Debian package, commits through a failover, and restores.

    cluster_check.py ROOT PACKAGE

ROOT is a clean Debian, which stays clean. Each machine is a copy of it, in a network namespace with the
page's address. The check needs root and ZEO. It runs in private namespaces, so no process survives it.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import ZODB
import ZODB.config
from ZODB.POSException import POSError

PAGE = Path(__file__).parent.parent / "docs" / "guide" / "cluster.md"
TIMEOUT = 120
HEALTHY = "optimal: mirror 1: 2 of 2 backends in sync; led by .*standing by: "
FILES = ("zeoraid.conf", "zeoraid.token", "zeoraid.secret")

# A chroot has no systemd. This stub runs the unit's command as the unit's user, with its umask and directory.
SYSTEMCTL = r"""#!/bin/sh -e
[ "$*" = "enable --now zeoraid" ]
unit() { sed -n "s/^$1=//p" /lib/systemd/system/zeoraid.service; }
install -d -o "$(unit User)" -g "$(unit Group)" "/run/$(unit RuntimeDirectory)"
umask "$(unit UMask)"
cd /
export NOTIFY_SOCKET=/run/notify
setpriv --reuid "$(unit User)" --regid "$(unit Group)" --init-groups --no-new-privs $(unit ExecStart) >>/run/log 2>&1 &
echo $! >/run/pid
"""


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=TIMEOUT, stdout=subprocess.DEVNULL)


def block(words: str) -> str:
    """Returns the page's only unindented block of commands or configuration that contains words."""
    blocks: list[str] = re.findall(r"^```(?:sh|xml)\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    found = [text for text in blocks if words in text]
    if len(found) != 1:
        sys.exit(f"{PAGE.name} has {len(found)} blocks with {words!r}, want one")
    return found[0]


def until(what: str, done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not done():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.1)


class Machine:
    """A copy of a root directory, with its own network namespace."""

    def __init__(self, template: Path, name: str, address: str) -> None:
        self.name, self.root = name, template.with_name(name)
        run("cp", "--archive", "--link", template, self.root)
        run("mount", "-t", "proc", "proc", self.root / "proc")
        run("mount", "--rbind", "/dev", self.root / "dev")
        # As under the unit's ProtectSystem and ReadWritePaths.
        for directory, mode in (("usr", "ro"), ("etc", "ro"), ("etc/zeoraid", "rw")):
            run("mount", "--bind", self.root / directory, self.root / directory)
            run("mount", "-o", "remount,bind," + mode, self.root / directory)
        run("ip", "netns", "add", name)
        run("ip", "link", "add", "to-" + name, "up", "master", "switch", "type", "veth", "peer", "eth0", "netns", name)
        run("ip", "-n", name, "address", "add", address + "/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")
        self.notifications: list[str] = []
        manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        run_dir = os.open(self.root / "run", os.O_PATH)  # its path may be too long for a socket
        manager.bind(f"/proc/self/fd/{run_dir}/notify")
        os.close(run_dir)
        (self.root / "run/notify").chmod(0o666)
        threading.Thread(target=self._listen, args=[manager], daemon=True).start()

    def _listen(self, manager: socket.socket) -> None:
        while True:
            self.notifications += manager.recv(4096).decode().splitlines()

    def type(self, commands: str, check: bool = True) -> str:
        """Runs commands as root, in root's home directory, and returns their output."""
        shell = ["nsenter", f"--net=/run/netns/{self.name}", "chroot", str(self.root), "sh", "-ec", "cd /root\n" + commands]
        environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        return subprocess.run(shell, check=check, timeout=TIMEOUT, env=environment, stdout=subprocess.PIPE, text=True).stdout

    def await_status(self, command: str, pattern: str) -> str:
        """Repeats a command until its output matches pattern, and returns the name of the leader."""
        seen = [""]

        def matches() -> bool:
            seen.append(self.type("exec 2>&1\n" + command, check=False))
            return re.match(pattern, seen[-1]) is not None

        try:
            until(f"{pattern!r} on host {self.name}", matches)
        finally:
            print(f"{self.name}: {seen[-1]}", end="")
        return seen[-1].split("led by ")[1].split()[0]

    def crash(self) -> None:
        os.kill(int((self.root / "run/pid").read_text()), signal.SIGKILL)


def create_machines(clean: Path, package: Path, work: Path, hosts: list[tuple[str, str]]) -> dict[str, Machine]:
    run("mount", "-t", "tmpfs", "tmpfs", "/run")  # for ip netns
    run("ip", "link", "add", "switch", "up", "type", "bridge")
    run("ip", "address", "add", "10.0.0.100/24", "dev", "switch")  # the client's
    template = work / "template"
    run("cp", "--archive", "--link", "--one-file-system", clean, template)
    for directory in ("etc", "run", "var/lib/dpkg"):  # the installation changes files there in place
        shutil.rmtree(template / directory)
        run("cp", "--archive", clean / directory, template / directory)
    shutil.copy(package, template / "tmp/zeoraid.deb")
    run("chroot", template, "dpkg", "--no-triggers", "--log=/dev/null", "--install", "/tmp/zeoraid.deb")
    stub = template / "usr/local/bin/systemctl"
    stub.write_text(SYSTEMCTL)
    stub.chmod(0o755)
    return {name: Machine(template, name, address) for name, address in hosts}


def open_client(directory: Path) -> ZODB.DB:
    """Connects with the page's configuration, and a new cache."""
    directory.mkdir()
    configuration = block("<zeoclient>")
    return ZODB.DB(ZODB.config.storageFromString("%import ZEO\n" + configuration.replace("/var/lib/app", str(directory))))


def commit(db: ZODB.DB, key: int, meanwhile: Callable[[], None] = lambda: None) -> bool:
    """Returns whether the commit was acknowledged. meanwhile runs in the middle of the transaction."""
    try:
        with db.transaction() as connection:
            connection.root()[key] = True
            meanwhile()
    except POSError:  # such as ClientDisconnected
        return False
    return True


def follow(machines: dict[str, Machine], work: Path) -> None:
    init, start, status = block("zeoraid init"), block("systemctl enable"), block("zeoraid status")
    typed = init.splitlines() + [line for line in start.splitlines() if not line.startswith(("install ", "rm "))] * len(machines)
    if len(typed) != 4:
        sys.exit(f"apart from copying files, the page needs {len(typed)} commands instead of 4: {typed}")
    first, *others = machines.values()
    first.type(init)
    for machine in others:
        for name in FILES:
            shutil.copy(first.root / "root" / name, machine.root / "root")
    for machine in machines.values():
        machine.type(start)
        machine.type("test ! -e zeoraid.token && test ! -e zeoraid.secret")
    for machine in machines.values():
        leader = machines[machine.await_status(status, HEALTHY)]

    db = open_client(work / "app")
    for key in range(20):
        if key == 10:
            commit(db, key, leader.crash)
        until(f"commit {key}", partial(commit, db, key))
    db.close()
    machines["three"].await_status(status, f"degraded: .* led by (?!{leader.name})")
    leader.type(start.splitlines()[-1])
    for machine in machines.values():
        successor = machines[machine.await_status(status, HEALTHY)]

    # Only the backend that missed the later commits remains.
    successor.crash()
    machines["three"].await_status(status, f"degraded: .* led by (?!{successor.name})")
    db = open_client(work / "reader")
    with db.transaction() as connection:
        if sorted(connection.root()) != list(range(20)):
            sys.exit(f"commits are missing: {sorted(connection.root())}")
    db.close()
    machines["three"].crash()
    restore_survivor(next(m for m in machines.values() if m.name not in ("three", successor.name)), work)


def restore_survivor(survivor: Machine, work: Path) -> None:
    """Recovers from the loss of the other hosts, with the command that the preview prints."""
    survivor.notifications.clear()

    def restore() -> str:
        command = survivor.type("zeoraid restore -config /etc/zeoraid/zeoraid.conf").partition("to restore, run: ")[2]
        return command and survivor.type(command)

    until("the loss of the quorum, and the restore", restore)
    db = open_client(work / "restored")
    until("a commit after the restore", partial(commit, db, 20))
    db.close()
    until("the service to report that it is ready", lambda: "READY=1" in survivor.notifications)
    if "STOPPING=1" in survivor.notifications:
        sys.exit("the service has reported a shutdown, so systemd would kill it")


def main(clean: Path, package: Path) -> None:
    if os.getpid() != 1:
        with tempfile.TemporaryDirectory(dir=clean.parent) as work:  # on the same file system, for hard links
            private = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
            sys.exit(subprocess.run([*private, sys.executable, *sys.argv], check=False, env={**os.environ, "WORK": work}).returncode)
    directory = Path(os.environ["WORK"])
    machines = create_machines(clean, package, directory, re.findall(r"(\w+)=([\d.]+)", block("zeoraid init")))
    try:
        follow(machines, directory)
    except BaseException:
        for machine in machines.values():
            print(f"--- host {machine.name}\n{machine.type('cat /run/log', check=False)}")
        raise


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
