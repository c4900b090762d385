"""Follows the steps of docs/setups/buildout.md in which buildout starts the server, for a site with two databases.

Usage: python moving_check.py, in an environment with the wheel and plone.recipe.zeoserver. It needs the ports 8100 and
8180 of the loopback interface.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path

import ZEO
from ZODB.blob import Blob

DOCS = Path(__file__).resolve().parents[2] / "docs"
STORAGES = "1", "catalog"

BUILDOUT = """\
[buildout]
parts = zeoserver
offline = true
newest = false
[zeoserver]
zeo-address = 127.0.0.1:8100
zeo-conf-additional =
  <filestorage catalog>
    path ${buildout:directory}/var/filestorage/catalog.fs
    blob-dir ${buildout:directory}/var/blobstorage-catalog
  </filestorage>
"""


def block(page: str, words: str) -> str:
    """Returns the only code block of a page that contains words."""
    (text,) = (text for text in re.findall(r"(?s)```\w+\n(.*?) *```", (DOCS / page).read_text()) if words in text)
    return textwrap.dedent(text)


def quoted(page: str, prefix: str) -> str:
    """Returns the only text that a page quotes within a sentence, and that begins with prefix."""
    (text,) = re.findall(f"`({re.escape(prefix)}[^`]*)`", (DOCS / page).read_text())
    return str(text)


class Site:
    """A buildout whose ZEO server has two databases."""

    def __init__(self, work: Path) -> None:
        self.work, self.root = work, work / "plone"
        self.editions: list[bytes] = []
        (self.root / "bin").mkdir(parents=True)
        (self.root / "bin/buildout").symlink_to(Path(sys.executable).with_name("buildout"))
        self.configure("recipe = plone.recipe.zeoserver")

    def localize(self, text: str) -> str:
        # The Python environment is outside the buildout, so the recipe's script has its short name.
        return text.replace("/mnt/", f"{self.work}/").replace("bin/zeoraid-zeoserver", "bin/zeoraid")

    def configure(self, options: str) -> None:
        (self.root / "buildout.cfg").write_text(BUILDOUT + self.localize(options) + "\n")

    @contextlib.contextmanager
    def shell(self, commands: str) -> Iterator[subprocess.Popen[bytes]]:
        env = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        with (self.work / "output").open("ab") as log:  # a daemon would keep a pipe open
            process = subprocess.Popen(["sh", "-ec", self.localize(commands)], cwd=self.root, env=env, stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(120)

    def run(self, commands: str, retry_seconds: int = 0) -> str:
        deadline = time.monotonic() + retry_seconds
        while True:
            (self.work / "output").write_text("")
            with self.shell(commands) as process:
                status = process.wait(120)
            output = (self.work / "output").read_text()
            if status == 0:
                return output
            if time.monotonic() > deadline:
                sys.exit(f"{commands}\nexit status {status}:\n{output}")
            time.sleep(0.2)

    def visit(self, edition: bytes) -> None:
        """Reads all earlier blobs of both databases with new clients, and adds one to each."""
        for storage in STORAGES:
            db = ZEO.DB(("127.0.0.1", 8100), storage=storage, wait_timeout=60, blob_dir=tempfile.mkdtemp(dir=self.work))
            with contextlib.closing(db), db.transaction() as connection:
                blobs = connection.root().get("blobs", [])
                found = [Path(blob.committed()).read_bytes() for blob in blobs]
                if found != [storage.encode() + text for text in self.editions]:
                    sys.exit(f"storage {storage} has {found}, want {self.editions}")
                connection.root()["blobs"] = [*blobs, Blob(storage.encode() + edition)]
        self.editions.append(edition)

    def await_optimal(self) -> None:
        self.run(block("setups/buildout.md", "bin/zeoraid-zeoserver status"), retry_seconds=60)


def use_the_recipe_at_once(site: Site) -> None:
    """Takes the shorter way, which needs a configuration file for two databases, and returns to the old server."""
    site.run(block("guide/moving.md", "zeoraid init -from"))
    part = block("setups/buildout.md", "second-copy = ").split("\n\n")[0].replace("[zeoserver]\n", "")
    switch = block("setups/buildout.md", "bin/buildout &&")
    site.configure(part)
    if "set zeoraid-conf" not in site.run(f"! {{ {switch} }}"):
        sys.exit("the refusal of second-copy does not name the remedy")
    site.configure(part + "\nzeoraid-conf = etc/zeoraid.conf")
    site.run(switch.partition("&&\n")[2])  # the old server has stopped already
    site.visit(b"with the recipe")
    site.await_optimal()

    site.configure("recipe = plone.recipe.zeoserver")
    site.run(switch + "rm -r /mnt/disk2/plone etc var/filestorage/*.notes")
    site.visit(b"back with the old server")


def hand_both_databases_to_buildout(site: Site) -> None:
    """Migrates by hand, and then lets buildout start the server with the same configuration."""
    site.run(block("guide/moving.md", "zeoraid init -from"))
    stop, serve = block("guide/moving.md", "bin/zeoserver stop").split("&&\n")
    site.run(stop)
    with site.shell("exec " + serve):
        site.run(block("guide/moving.md", "zeoraid status -config etc/"), retry_seconds=60)
        site.visit(b"in the terminal")
        site.configure("recipe = zeoraid[buildout]\n" + quoted("setups/buildout.md", "zeoraid-conf ="))
    site.run("bin/buildout && bin/zeoserver start")
    site.visit(b"started by buildout")
    site.await_optimal()
    site.run("bin/zeoraid disable first -mirror 1 -mirror catalog && bin/zeoserver stop")
    site.run("rm -r var/filestorage/* var/blobstorage*/0x00 && bin/zeoserver start")
    site.visit(b"without the first disk")


def main(work: Path) -> None:
    site = Site(work)
    site.run("bin/buildout && bin/zeoserver start")
    try:
        site.visit(b"before the migration")
        use_the_recipe_at_once(site)
        hand_both_databases_to_buildout(site)
    finally:
        site.run("bin/zeoserver stop || true")  # a failed buildout leaves no usable script


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory).resolve())
