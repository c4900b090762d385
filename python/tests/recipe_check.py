"""Checks that bin/backup of collective.recipe.backup saves the server's files after a move to the recipe,
and that the server starts without its first disk.

Usage: python recipe_check.py, in an environment with the wheel and that recipe. It uses no network.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import ZEO
import ZODB

BUILDOUT = """\
[buildout]
parts = {parts}
offline = true
newest = false
index = file://{site}/no-index/
allow-hosts = 127.0.0.1
develop-eggs-directory = {site}/stub
[zeoserver]
recipe = {recipe}
zeo-address = 127.0.0.1:8100
{server}
[instance]
recipe = plone.recipe.zope2instance
zeo-client = on
shared-blob = off
blob-storage = {site}/var/blobcache
[defaults]
recipe = collective.recipe.backup
use_rsync = false
[backup]
<= defaults
{backup}
"""

# Like the result of second-copy, but with a short wait for a missing backend.
MIRROR = """\
<zeo>
  address {site}/zeo
</zeo>
<admin>
  address {site}/admin
</admin>
<raidstorage 1>
  state-dir {site}/state
  open-timeout 1s
  <filestorage first>
    path {site}/var/filestorage/Data.fs
  </filestorage>
  <filestorage second>
    path {site}/Second.fs
  </filestorage>
</raidstorage>
"""

# Only the name and the options of the client's recipe matter, and the real one requires all of Zope.
STUB = {
    "stub_instance.py": "class Recipe:\n    def __init__(self, *args): pass\n    def install(self): return ()\n    update = install\n",
    "plone_recipe_zope2instance-99.dist-info/METADATA": "Metadata-Version: 2.1\nName: plone.recipe.zope2instance\nVersion: 99\n",
    "plone_recipe_zope2instance-99.dist-info/entry_points.txt": "[zc.buildout]\ndefault = stub_instance:Recipe\n",
}


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def run(site: Path, *command: str, refusal: str = "") -> str:
    result = subprocess.run(command, cwd=site, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False)
    if bool(result.returncode) != bool(refusal) or refusal not in result.stdout:
        sys.exit(f"{site.name}: expected {refusal or 'success'!r}, got status {result.returncode}:\n{result.stdout}")
    return result.stdout


def build(
    site: Path, parts: str = "zeoserver instance backup", recipe: str = "zeoraid[buildout]", server: str = "", backup: str = "", refusal: str = ""
) -> str:
    for name, text in STUB.items():
        write(site / "stub" / name, text)
    write(site / "buildout.cfg", BUILDOUT.format(site=site, parts=parts, recipe=recipe, server=server, backup=backup))
    return run(site, sys.executable, "-c", "import zc.buildout.buildout as b; b.main()", refusal=refusal)


def expect_backup(site: Path, datafs: str = "var/filestorage/Data.fs", blobs: str = "var/blobstorage", saved: str = "var") -> None:
    ZODB.DB(str(site / datafs)).close()
    write(site / blobs / "0x00" / "stored.blob", "")
    write(site / "var/blobcache/0" / "cached.blob", "")
    run(site, str(site / "bin/backup"))
    found = {path.name for path in (site / saved / "blobstoragebackups").rglob("*.blob")}
    if found != {"stored.blob"} or not list((site / saved / "backups").glob("*.fs*")):
        sys.exit(f"{site.name}: the backup in {saved} lacks the server's files; its blobs are {found}")


@contextmanager
def served(site: Path) -> Iterator[Any]:
    """Start the server with its control script, and yield the root object in a transaction."""
    run(site, str(site / "bin/zeoserver"), "start")
    try:
        with closing(ZEO.DB(str(site / "zeo"), wait_timeout=60)) as db, db.transaction() as connection:
            yield connection.root()
    finally:
        run(site, str(site / "bin/zeoserver"), "stop")


def expect_start_without_first_disk(site: Path) -> None:
    write(site / "own.conf", MIRROR.format(site=site))
    build(site, "zeoserver", server="zeoraid-conf = own.conf", backup="blob_storage = unused\ndatafs = unused")
    with served(site) as root:
        root["page"] = "text"
    for name in "filestorage", "log":
        shutil.rmtree(site / "var" / name)
    with served(site) as root:
        if root.get("page") != "text":
            sys.exit(f"{site.name}: the server has {dict(root)}")


def main(work: Path) -> None:
    site = work / "backup-installed-before-the-move"
    build(site, "backup instance zeoserver", recipe="plone.recipe.zeoserver")
    build(site, "backup instance zeoserver")
    expect_backup(site)

    site = work / "other-directories"
    build(site, server=f"var = {site}/data\nfile-storage = main/Main.fs\nblob-storage = files")
    expect_backup(site, "data/main/Main.fs", "data/files", saved="data")
    if "parts = zeoserver instance backup" not in (site / ".installed.cfg").read_text().splitlines():
        sys.exit("the order of the parts has changed")

    build(work / "cache-named", backup="blob-storage = ${instance:blob-storage}", refusal="the blob cache of [instance]")

    site = work / "own-configuration"
    write(site / "own.conf", f"<filestorage 1>\npath {site}/Own.fs\nblob-dir {site}/own\n</filestorage>\n")
    build(site, server="zeoraid-conf = own.conf", refusal="set blob_storage")
    build(site, server="zeoraid-conf = own.conf", backup=f"blob_storage = {site}/own\ndatafs = {site}/Own.fs")
    expect_backup(site, "Own.fs", "own")

    site = work / "second-database"
    wrapped = f"<blobstorage 2>\n  blob-dir {site}/blobs\n  <filestorage>\n    path {site}/2.fs\n  </filestorage>\n</blobstorage>"
    write(site / "more.conf", wrapped)
    for text in wrapped, f"%include {site}/more.conf":
        options = f"second-copy = {site}\nzeo-conf-additional =\n{textwrap.indent(text, '  ')}"
        output = build(site, "zeoserver", server=options)
        if output.count("is not mirrored") != 1 or f"{site}/2.fs is not mirrored" not in output:
            sys.exit(f"expected one warning, about 2.fs:\n{output}")

    expect_start_without_first_disk(work / "lost-disk")

    scripts = Path(sys.executable).parent  # as if the buildout's directory were the virtual environment
    site = work / "scripts-next-to-the-program"
    build(site, f"zeoserver\nbin-directory = {scripts}")
    for name in "zeoraid", "zeoraid-zeoserver":
        run(site, str(scripts / name), "version")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory).resolve())
