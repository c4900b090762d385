"""Runs examples/stack with the manual's commands, through the Compose client and podman's Docker API."""

import json
import os
import re
import shutil
from pathlib import Path

from commands import check_cluster_commands
from engine import (
    OUTSIDE,
    PROJECT,
    PYTHON_MOUNTS,
    RESTORE,
    Container,
    Engine,
    Site,
    manual,
    pin_bridges,
    require,
    retry,
    run,
    section,
    suggested,
)
from pauses import WRITER, await_commits, measured

BUCKET = "s3://backups/site?endpoint=https://objects.test:9000"
# The manual's docker command. podman does the rest itself, because Docker's client needs a newer API.
DOCKER = """#!/bin/sh
if [ "$1" = compose ]; then shift; exec docker-compose "$@"; fi
exec podman "$@"
"""


class Stack(Site):
    def __init__(self, engine: Engine) -> None:
        super().__init__("zeo-proxy:8100", ("podman", "exec", "stack-plone-1"))
        self.engine, self.directory = engine, engine.work / "stack"
        shutil.copytree(PROJECT / "examples/stack", self.directory, ignore=shutil.ignore_patterns(*(PROJECT / "examples/stack/.gitignore").read_text().split()))
        os.environ["DOCKER_HOST"] = "unix:///run/engine.sock"
        run("env", f"ZEORAID_BACKUP_URL={BUCKET}", "docker", "stack", "config", *(f"--compose-file={name}.yaml" for name in ("compose", "swarm", "backup")),
            cwd=self.directory)
        # This machine's Python, with the application, takes Plone's place.
        plone = {"image": "zeoraid", "user": "0", "command": ["/usr/bin/sleep", "infinity"], "stop_signal": "SIGKILL", "tmpfs": ["/tmp"],
                 "volumes": PYTHON_MOUNTS}
        self.edit("    image: plone/plone-backend:6.1\n", "".join(f"    {key}: {json.dumps(value)}\n" for key, value in plone.items()))
        self.programs = engine.work / "bin"
        self.programs.mkdir()
        (self.programs / "docker").write_text(DOCKER)
        (self.programs / "docker").chmod(0o755)
        engine.spawn("podman", "podman", "system", "service", "--time=0", os.environ["DOCKER_HOST"])
        retry(lambda: self.compose("ps"))
        self.expect("zeo-one", "zeo-two", "zeo-three")

    def expect(self, *names: str) -> None:
        self.hosts = {name: Container(f"stack-{name}-1") for name in names}

    def edit(self, old: str, new: str) -> None:
        text = (self.directory / "compose.yaml").read_text()
        require(old in text, f"compose.yaml lacks {old!r}")
        (self.directory / "compose.yaml").write_text(text.replace(old, new))

    def compose(self, *arguments: str) -> str:
        return self.shell('docker compose "$@"', *arguments)

    def shell(self, block: str, *arguments: str) -> str:
        try:
            return run("env", f"PATH={self.programs}:{os.environ['PATH']}", "sh", "-c", block, "sh", *arguments, cwd=self.directory)
        finally:
            pin_bridges()

    def follow_manual(self, words: str) -> str:
        return self.shell(manual("setups/containers.md", words))

    def start_writer(self) -> list[Path]:
        """Connects a client to Plone's ZEO_ADDRESS, until Plone's container stops. Returns its log."""
        self.engine.spawn("writer", "podman", "exec", "--user=500", "stack-plone-1", *WRITER)
        return [self.engine.work / "writer.out"]


def start_bucket(engine: Engine) -> Path:
    """Serves BUCKET outside the stack's networks, and returns its certificate."""
    store, trusted, key = engine.work / "objects", engine.work / "certs", engine.work / "objects.key"
    (store / "backups").mkdir(parents=True)
    trusted.mkdir()
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=objects.test", "-addext", "subjectAltName=DNS:objects.test",
        "-keyout", key, "-out", trusted / "objects.pem")
    run("chmod", "-R", "a+rX", trusted)
    engine.names[OUTSIDE] = ["objects.test"]
    engine.spawn("bucket", os.environ["RAIDSTORAGE_RCLONE"], "serve", "s3", "--config", os.devnull, "--addr", f"{OUTSIDE}:9000", "--auth-key", "tester,password",
                 "--cert", trusted / "objects.pem", "--key", key, store)
    retry(lambda: require(":9000" in run("ss", "--listening", "--tcp", "--numeric"), "the S3 server does not listen"))
    return trusted / "objects.pem"


def check(engine: Engine) -> Stack:
    section("the stack starts, with the volume of a single container")
    stack = Stack(engine)
    certificate = start_bucket(engine)
    stack.follow_manual("zeoraid.secret")
    stack.compose("create")
    volume = Path(run("podman", "volume", "inspect", "--format={{.Mountpoint}}", "stack_zeo-two").strip())
    stack.make(volume)
    run("podman", "run", "--detach", "--name=earlier", "--network=none", "--volume=stack_zeo-two:/data", "zeoraid")
    retry(lambda: Container("earlier").execute("zeoraid", "status"))
    Container("earlier").stop()
    shutil.rmtree(volume / "zeoraid-state")
    stack.follow_manual("docker compose up --detach")
    stack.commit()

    section("the stack's leader vanishes, and returns")
    logs = stack.start_writer()
    lost = stack.leader(2)
    retry(lambda: stack.follow_manual("docker compose exec zeo-one zeoraid status"))
    retry(lambda: run("podman", "healthcheck", "run", stack.hosts["zeo-three"].name))
    survivor = stack.hosts["zeo-two" if lost == "zeo-one" else "zeo-one"]
    with measured("stack", logs, lambda: f"{survivor.address()}:8100"):
        run("nsenter", "--net", "--target", stack.hosts[lost].pid(), "sh", "-c", "iptables -A OUTPUT -o eth0 -j DROP && iptables -A INPUT -i eth0 -j DROP")
        stack.commit()
    stack.compose("kill", lost, "plone")
    stack.compose("start", lost, "plone")
    stack.leader(2)

    section("the stack gets an encrypted backup in a bucket outside it, and new containers")
    (stack.directory / ".env").write_text(f"ZEORAID_BACKUP_URL='{BUCKET}'\n")
    (stack.directory / "s3.credentials").write_text("[default]\naws_access_key_id = tester\naws_secret_access_key = password\n")
    # Unlike a public store, this one needs what the manual says about a private certificate authority.
    shutil.copy(certificate, stack.directory / "ca.pem")
    backup = stack.directory / "backup.yaml"
    backup.write_text(re.sub(r"(?<= )# (.*ca\.pem)", r"\1", backup.read_text()))
    stack.shell(manual("setups/containers.md", "ln -s backup.yaml").replace("docker run", "docker run --env SSL_CERT_FILE=/keys/ca.pem"))
    leader = stack.leader(2)

    section("commands work in a standby")
    standby = "zeo-two" if leader == "zeo-one" else "zeo-one"
    check_cluster_commands(stack, stack.hosts[standby], standby)
    retry(lambda: stack.hosts[standby].execute("start", "-reload"))

    section("all volumes are lost, and a restore reads the bucket")
    stack.commit()
    stack.await_backup(stack.hosts["zeo-one"])
    stack.compose("down", "--volumes")
    stack.compose("up", "--detach")
    stack.compose("exec", "zeo-one", *suggested(retry(lambda: stack.compose("exec", "zeo-one", *RESTORE))))
    stack.leader(2)
    stack.commit()
    return stack


def check_changes(stack: Stack) -> None:
    section("a restore in a running host discards a commit")
    host, at = stack.hosts["zeo-one"], stack.tid
    stack.await_backup(host)  # the restored cluster first has to adopt the archive
    stack.commit()
    back = suggested(host.execute(*suggested(host.execute(*RESTORE, "-at", at))))
    stack.leader(2)
    stack.require_last_commit_discarded()

    section("a one-off container takes that back while the stack is stopped")
    stack.compose("stop")
    stack.compose("run", "--rm", "zeo-one", *back, "-yes")
    stack.compose("up", "--detach")
    stack.leader(2)
    stack.commit()

    section("a deployment adds a host")
    (stack.directory / "compose.override.yaml").unlink()
    stack.edit("zeo-one,zeo-two", "zeo-one,zeo-two,zeo-four")
    stack.edit("\n  plone:", '\n  zeo-four:\n    <<: *host\n    environment: {<<: *cluster, HOST: zeo-four}\n    volumes: ["zeo-four:/data"]\n\n  plone:')
    stack.edit('"zeo-two:8100"', '"zeo-two:8100", "zeo-four:8100"')
    stack.edit("\nvolumes:\n", "\nvolumes:\n  zeo-four:\n")
    stack.compose("up", "--detach")
    retry(lambda: stack.hosts["zeo-one"].execute("start", "-reload"))
    stack.expect(*stack.hosts, "zeo-four")

    section("a reload removes the witness")
    run("podman", "exec", "--env=ZEORAID_WITNESSES=", stack.hosts[stack.leader(3)].name, "start", "-reload")
    stack.await_member_removal()
    stack.compose("stop", "zeo-three")
    stack.edit("  ZEORAID_WITNESSES: zeo-three\n", "")
    stack.expect("zeo-one", "zeo-two", "zeo-four")
    stack.compose("up", "--detach", *stack.hosts)
    stack.leader(3)
    stack.commit()

    section("with swarm.yaml, the application uses the proxy's socket, also after a crash of the proxy")
    stack.compose("--file=compose.yaml", "--file=swarm.yaml", "up", "--detach", "zeo-proxy", "plone")
    logs = stack.start_writer()
    await_commits(logs)
    stack.compose("kill", "zeo-proxy")
    stack.compose("start", "zeo-proxy")
    await_commits(logs)
