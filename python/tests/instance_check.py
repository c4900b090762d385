"""Tests zeoraid-undelete as a process, with a real bin/instance and with other configurations of Zope.

It needs the packages of .ci/requirements-instance.txt, and zeoraid on the PATH. It uses no network.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import ZEO
import ZODB
from OFS.Application import Application
from OFS.Folder import Folder
from OFS.Image import File
from zc.zlibstorage import ZlibStorage
from ZODB.blob import Blob
from ZODB.FileStorage import FileStorage

SERVER = """
<zeo>
  address {dir}/zeo.sock
</zeo>
<filestorage 1>
  path {dir}/Data.fs
  blob-dir {dir}/blobs
</filestorage>
<mappingstorage mounted/>
<admin>
  address 127.0.0.1:0
</admin>
"""
BUILDOUT = """
[buildout]
parts = instance
offline = true
newest = false
index = file://{dir}/no-index/
allow-hosts = 127.0.0.1
develop-eggs-directory = {dir}/installed
[instance]
recipe = plone.recipe.zope2instance
eggs =
  zeoraid
  zc.zlibstorage
user = admin:admin
http-address = 127.0.0.1:0
http-fast-listen = off
zodb-temporary-storage = off
zeo-client = on
zeo-address = {dir}/zeo.sock
zeo-client-client = app
zeo-client-blob-cache-size = 1MB
shared-blob = off
blob-storage = {dir}/var/blobcache
zope-conf-imports =
  zeoraid.activate
  zc.zlibstorage
storage-wrapper =
  <zlibstorage>
  %s
  </zlibstorage>
zope-conf-additional =
  %define socket {dir}/zeo.sock
  %include {dir}/mounted.conf
"""
MOUNTED = """
%import ZEO
<zodb_db mounted>
  mount-point /mounted
  <clientstorage>
    server $socket
    storage mounted
    cache-path {dir}/var/mounted.zec
  </clientstorage>
</zodb_db>
"""
# These stand in for an installed wheel, whose build would take longer than the tests.
INSTALLED = {
    "METADATA": "Metadata-Version: 2.1\nName: zeoraid\nVersion: 99\n",
    "entry_points.txt": "[console_scripts]\nzeoraid-undelete = zeoraid.undelete:main\n",
}
WHEEL = Path(__file__).resolve().parents[1]
DEADLINE = 180


def delete_folder(storage: object) -> None:
    """Create /news, with a page and a blob, and delete it."""
    with closing(ZODB.DB(storage)) as db:
        with db.transaction() as connection:
            app = connection.root().setdefault("Application", Application())
            app._setObject("news", Folder("news"))
            page = File("page", "", b"returned")
            page.blob = Blob(b"attachment")
            page._View_Permission = ("Anonymous",)
            app.news._setObject("page", page)
        with db.transaction() as connection:
            connection.root()["Application"]._delObject("news")


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        (self.dir / "tmp").mkdir()
        self.env = {**os.environ, "TMPDIR": f"{self.dir}/tmp", "PYTHONWARNINGS": "ignore", "PYTHONDONTWRITEBYTECODE": "1"}
        self.env.pop("PYTHONPATH", None)

    def write(self, name: str, text: str) -> None:
        (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
        (self.dir / name).write_text(text.replace("{dir}", str(self.dir)))

    def expect(self, status: int, pattern: str, *command: str) -> str:
        result = subprocess.run(
            command, cwd=self.dir, env=self.env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=DEADLINE, check=False
        )
        self.assertEqual(result.returncode, status, result.stdout)
        self.assertRegex(result.stdout, pattern)
        return result.stdout

    def serve(self) -> None:
        self.write("zeo.conf", SERVER)
        serve = ["zeoraid", "serve", "-config", str(self.dir / "zeo.conf")]
        server = self.enterContext(subprocess.Popen(serve, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
        self.addCleanup(server.terminate)
        assert server.stdout and server.stdout.readline()

    def client(self) -> object:
        return ZEO.client(f"{self.dir}/zeo.sock", blob_dir=f"{self.dir}/own-cache")

    def files(self, *patterns: str) -> dict[Path, tuple[int, int]]:
        found = [path for pattern in patterns for path in self.dir.glob(pattern)]
        return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in found}


class Buildout(Case):
    @contextmanager
    def running(self) -> Iterator[str]:
        """Run the instance, and yield its URL."""
        console, output = [f"{self.dir}/bin/instance", "console"], self.dir / "console.txt"
        with output.open("w") as out, subprocess.Popen(console, env=self.env, stdout=out, stderr=out) as instance:
            try:
                log, deadline = self.dir / "var/log/instance.log", time.monotonic() + DEADLINE
                while not (match := re.search(r"Serving on (\S+)\n", log.read_text() if log.exists() else "")):
                    self.assertTrue(instance.poll() is None and time.monotonic() < deadline, output.read_text())
                    time.sleep(0.1)
                yield match[1]
            finally:
                instance.terminate()

    def test_instance_with_persistent_caches(self) -> None:
        self.serve()
        delete_folder(ZlibStorage(self.client()))
        for name, text in INSTALLED.items():
            self.write(f"installed/zeoraid-99.dist-info/{name}", text)
        (self.dir / "installed/zeoraid").symlink_to(WHEEL / "zeoraid")
        self.write("buildout.cfg", BUILDOUT)
        self.write("mounted.conf", MOUNTED)
        self.expect(0, "zeoraid-undelete", sys.executable, "-c", "import zc.buildout.buildout as b; b.main()")
        run = "bin/instance", "run", "bin/zeoraid-undelete"
        self.expect(0, "2 items would return to /news", *run, "http://localhost/news/manage_main?a=1&b=2", "-as", "news")
        self.expect(1, "found no deletion", *run, "/absent")  # it turns every failure into 1

        with self.running() as url:
            self.write("var/blobcache/0/0.0000000000000001.blob", "x" * 2**21)  # exceeds the limit
            patterns = "var/blobcache/**/*", "var/cache/*", "var/*.pid", "var/*.lock", "var/log/*", "tmp/*.lock", "tmp/zeoraid*", "parts/**/*"
            before = self.files(*patterns)
            self.assertIn(self.dir / "tmp/app-1.zec.lock", before)
            command = "bin/zeoraid-undelete", "-config", "parts/instance/etc/zope.conf"
            self.expect(0, "^[^\n]*/news[^\n]*\n(.*\n)*2 items returned to /news\n$", *command, f"{url}/news", "-yes")
            self.assertEqual(self.files(*patterns), before)
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/news/page", timeout=DEADLINE) as page:
                self.assertEqual(page.read(), b"returned")
            # The runner opens the instance's cache before it reads the script, as the manual says.
            self.expect(1, "LockError.*app-1.zec.lock", *run)


class Configurations(Case):
    def undelete(self, status: int, pattern: str, storage: str, *arguments: str) -> None:
        self.write("zope.conf", f"%import ZEO\ninstancehome {{dir}}\nclienthome {{dir}}\n<zodb_db main>\nmount-point /\n{storage}\n</zodb_db>\n")
        self.env["PYTHONPATH"] = str(WHEEL)
        out = self.expect(status, pattern, sys.executable, "-m", "zeoraid.undelete", "-config", "zope.conf", *arguments)
        if status:
            self.assertRegex(out, r"\A([0-9a-f]{16} .*\n)?zeoraid-undelete: .*\n(hint: .*\n)?\Z")

    def initialize(self, storage: str) -> None:
        """Let Zope add its standard objects, as the first start of an instance does."""
        self.undelete(0, "/news", storage)

    def test_read_only_client(self) -> None:
        self.serve()
        delete_folder(self.client())
        storage = "<zeoclient>\nserver {dir}/zeo.sock\nblob-dir {dir}/cache\n%s\n</zeoclient>"
        self.initialize(storage % "")
        self.undelete(0, "2 items would return", storage % "read-only on", "/news")
        self.undelete(3, "read-only", storage % "read-only on", "/news", "-yes")
        self.undelete(3, "would discard", f"<demostorage>\n{storage % ''}\n</demostorage>", "/news", "-yes")

    def test_locked_file(self) -> None:
        file = {"file_name": f"{self.dir}/Data.fs", "blob_dir": f"{self.dir}/blobs"}
        storage = "<filestorage>\npath {dir}/Data.fs\nblob-dir {dir}/blobs\n</filestorage>"
        self.undelete(3, "No such file.*Data.fs", storage)
        delete_folder(FileStorage(**file))
        self.initialize(storage)
        with closing(FileStorage(**file)):
            before = self.files("Data.fs*", "blobs/**/*.blob")
            self.undelete(0, "2 items would return", storage, "/news")
            self.undelete(3, "Data.fs is locked by a running instance", storage, "/news", "-yes")
            self.assertEqual(self.files("Data.fs*", "blobs/**/*.blob"), before)

    def test_error_is_one_line(self) -> None:
        self.serve()
        client = "<clientstorage>\nwait-timeout 2\n%s\n</clientstorage>"
        for pattern, storage in {
            "zope.conf: .*no-such-key": "no-such-key 1",
            "zope.conf: .*absent.conf": "%include absent.conf",
            "zope.conf: .*no_such_package": "%import no_such_package",
            "zope.conf: .*NO_SUCH_VARIABLE": client % "server $(NO_SUCH_VARIABLE)",
            "database main at .*down.sock: timed out": client % "server {dir}/down.sock",
            "database main at .*zeo.sock: .*absent": client % "server {dir}/zeo.sock\nstorage absent",
        }.items():
            with self.subTest(pattern):
                self.undelete(3, pattern, storage)


if __name__ == "__main__":
    unittest.main(verbosity=2)
