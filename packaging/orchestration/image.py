"""Runs the image as a single server, with a read-only root."""

import re
import secrets
import shlex
import shutil
import sys
import urllib.error
import urllib.request
from pathlib import Path

from commands import check_server_commands
from engine import (
    CONFIG,
    PROJECT,
    RESTORE,
    Container,
    Engine,
    Failure,
    Site,
    give,
    manual,
    require,
    retry,
    run,
    section,
    shows,
    suggested,
)

# Unlike Docker, podman would add a writable /tmp.
OPTIONS = "--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--pull=never"

PLONE_ZEO_CONF = """
%define INSTANCE /app
<zeo>
  address 0.0.0.0:$(ZEO_PORT)
  pid-filename $INSTANCE/var/zeo.pid
</zeo>
<filestorage 1>
  path /data/filestorage/Data.fs
  blob-dir /data/blobstorage
</filestorage>
<eventlog>
  <logfile>
    path /data/log/zeo.log
  </logfile>
</eventlog>
"""


class Server(Site):
    def __init__(self, engine: Engine) -> None:
        super().__init__()
        self.container = Container("single")
        self.volumes = {name: engine.volume(name) for name in ("data", "copy", "backup", "keys")}
        self.options = [*OPTIONS, *(f"--volume={path}:/{name}" for name, path in self.volumes.items())]

    def one_off(self, *command: str) -> str:
        return run("podman", "run", "--rm", *self.options, "zeoraid", *command)

    def start(self, *options: str, port: int = 8100, command: tuple[str, ...] = ()) -> None:
        run("podman", "run", "--detach", "--name=single", *self.options, f"--env=ZEO_PORT={port}", *options, "zeoraid", *command)
        retry(lambda: run("podman", "healthcheck", "run", "single"))
        self.address = f"{self.container.address()}:{port}"

    def lose(self, *paths: str) -> None:
        for volume in "data", "copy":
            for path in paths:
                shutil.rmtree(self.volumes[volume] / path, ignore_errors=True)

    def request(self, path: str, method: str = "GET") -> str:
        with urllib.request.urlopen(urllib.request.Request(f"http://{self.container.address()}:8180{path}", method=method), timeout=60) as response:
            return str(response.read().decode())


def require_same(first: Path, second: Path) -> None:
    run(sys.executable, PROJECT / ".ci/database.py", "same", first / "filestorage/Data.fs", second / "filestorage/Data.fs")


def check_manual(work: Path) -> None:
    section("the manual's commands start a container on three new volumes")

    def follow(words: str) -> str:
        block = re.sub(r" /(mnt|var/lib)/", f" {work}/manual/", manual("setups/containers.md", words))
        return run("sh", "-c", block.replace("docker ", "podman "))

    follow("docker run --detach")
    shows("setups/containers.md", "docker exec zeo zeoraid status", retry(lambda: follow("docker exec zeo zeoraid status")))
    Site("127.0.0.1:8100").commit()
    Container("zeo").stop()
    require_same(work / "manual/disk1/zeo", work / "manual/disk2/zeo")
    require((work / "manual/zeo-state/zeoraid-state/membership.json").exists(), "the membership record is not in /state")


def check_defaults(server: Server) -> None:
    section("a single container serves a volume of plone-zeo")
    run("podman", "run", "--rm", *OPTIONS, "zeoraid", "start", "-healthy", statuses=[1])
    server.make(server.volumes["data"])
    server.start(port=8200)
    server.commit()
    retry(lambda: server.container.execute("zeoraid", "status", "-config", CONFIG))
    try:
        server.request("/metrics")
        raise Failure("the admin API is published without a token")
    except urllib.error.URLError as error:
        require(isinstance(error.reason, ConnectionRefusedError), str(error))
    notices = run("sh", "-c", "podman cp single:/app/LICENSES-of-libraries - | tar -xO")
    label = run("podman", "inspect", '--format={{index .Config.Labels "org.opencontainers.image.licenses"}}', "single")
    linked = {name for line in re.findall(r"^\S+ \S+: (.*)", notices.split("\n====")[0], re.MULTILINE) for name in line.split(" AND ")}
    require(set(label.strip().split(" AND ")) == linked, f"the label is {label}, and the libraries have {linked}")
    server.container.stop()
    require_same(server.volumes["data"], server.volumes["copy"])


def check_options(server: Server) -> None:
    section("the single container encrypts a backup, schedules packs and publishes its metrics")
    (server.volumes["keys"] / "token").write_text(secrets.token_urlsafe(24))
    give(server.volumes["keys"])
    server.options += ["--env=ZEORAID_BACKUP_URL=/backup", "--env=ZEORAID_BACKUP_KEY_FILE=/keys/backup.key", "--env=ZEORAID_TOKEN_FILE=/keys/token"]
    server.one_off("zeoraid", "backup", "init", "/backup", "-key-file", "/keys/backup.key")
    server.start("--env=ZEORAID_PACK_SCHEDULE=sun 03:00 Europe/Berlin", "--env=ZEORAID_PACK_RETENTION=7d")
    require("sun 03:00 Europe/Berlin" in server.request("/status"), "there is no pack schedule")
    require("zeoraid_mirror_condition" in server.request("/metrics"), "there are no metrics")
    try:
        server.request("/reload", "POST")
        raise Failure("the published admin API needs no token")
    except urllib.error.HTTPError as error:
        require(error.code in (401, 403), str(error))

    section("every command works in the single container")
    check_server_commands(server, server.container)
    refusal = server.container.execute("zeoraid", "backup", "verify", "/backup", statuses=[2, 3])
    require("encrypted" in refusal, refusal)

    section("a restore in the running container discards a commit, and takes that back")
    server.commit()
    at = server.tid
    server.commit()
    preview = shlex.split(manual("setups/containers.md", "docker exec NAME zeoraid restore"))[3:]
    shows("setups/containers.md", "docker exec NAME zeoraid restore", server.container.execute(*preview))
    back = server.container.execute(*suggested(server.container.execute(*preview, "-at", at)))
    server.require_last_commit_discarded()
    server.container.execute(*suggested(server.container.execute(*suggested(back))))
    server.commit()
    server.await_backup(server.container)
    server.container.stop()


def check_recovery(server: Server, conf: Path) -> None:
    section("the single container restores itself into empty volumes")
    server.lose("filestorage", "blobstorage", "zeoraid-state", "log")
    server.one_off("zeoraid", "backup", "adopt", "-config", CONFIG, "main")  # the lost container ran without the variable
    server.start("--env=ZEORAID_RESTORE_IF_MISSING=true")
    server.commit()
    server.await_backup(server.container)
    server.container.stop()

    section("a one-off container restores lost files, and the manual's zeoraid serve starts the server")
    server.lose("filestorage")
    server.one_off(*suggested(server.one_off(*RESTORE)))
    server.start(command=("zeoraid", "serve", "-config", CONFIG))
    server.commit()
    server.container.stop()

    section("the single container accepts a zeo.conf of plone-zeo")
    conf.write_text(PLONE_ZEO_CONF)
    server.options = [option for option in server.options if not option.startswith("--env")]
    server.start(f"--volume={conf}:{CONFIG}:ro")
    server.commit()
    server.container.stop()


def check(engine: Engine) -> None:
    check_manual(engine.work)
    server = Server(engine)
    check_defaults(server)
    check_options(server)
    check_recovery(server, engine.work / "zeo.conf")
