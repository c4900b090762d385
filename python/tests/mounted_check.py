"""Packs a Plone site with a mounted folder and a mounted catalog. It needs Plone, and zeoraid on the PATH:

    python python/tests/mounted_check.py

Before each round of packs, an editor moves files between the databases, and deletes others.
"""

from __future__ import annotations

import logging
import os
import shutil
import subprocess
import tempfile
import unittest
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import transaction
import Zope2
from AccessControl.SecurityManagement import newSecurityManager
from Testing.makerequest import makerequest
from zope.component.hooks import site as current_site
from zope.globalrequest import setRequest
from Zope2.Startup.run import make_wsgi_app

MOUNTS = {"main": "/", "files": "/Plone/files", "catalog": "/Plone/portal_catalog"}
MIRROR = """
<raidstorage {db}>
  state-dir {dir}/disks/{db}-state
  <filestorage one>
    path {dir}/disks/{db}-one.fs
    blob-dir {dir}/disks/{db}-one-blobs
  </filestorage>
  <filestorage two>
    path {dir}/disks/{db}-two.fs
    blob-dir {dir}/disks/{db}-two-blobs
  </filestorage>
</raidstorage>
"""
DATABASE = """
<zodb_db {db}>
  mount-point {at}
  <zeoclient>
    server {dir}/zeo.sock
    storage {db}
    blob-dir {dir}/cache/{db}
  </zeoclient>
</zodb_db>
"""


@contextmanager
def request() -> Iterator[Any]:
    """Yield the root object to an administrator, and commit."""
    app = makerequest(Zope2.app())
    app.REQUEST["PARENTS"] = [app]
    setRequest(app.REQUEST)
    newSecurityManager(None, app.acl_users.getUser("admin").__of__(app.acl_users))
    try:
        with current_site(app.get("Plone")):
            yield app
            transaction.commit()
    finally:
        transaction.abort()
        app.REQUEST.close()
        app._p_jar.close()


def mount(site: Any, name: str) -> None:
    """Move an item of the site into the database that is configured for its path."""
    from OFS.Application import Application
    from Products.ZODBMountPoint.MountedObject import MountedObject, setMountPoint

    point = MountedObject(f"/Plone/{name}")
    other = point._getMountedConnection(site._p_jar)
    root = other.root().setdefault("Application", Application())
    root.manage_addFolder("Plone")
    if name == "files":
        from plone.dexterity.utils import createContent

        root.Plone._setObject(name, createContent("Folder", id=name), suppress_events=True)
    else:
        with site._p_jar.exportFile(site[name]._p_oid) as exported:
            exported.seek(0)
            root.Plone._setObject(name, other.importFile(exported), suppress_events=True)
        site._delOb(name)
    site._setOb(name, point)
    setMountPoint(site, name, point)


def title(name: str) -> str:
    """Return a text that the lexicon, which never forgets a word, does not store in this form."""
    return f"Title-Of-{name}."


def content(name: str) -> bytes:
    return f"\0content of {name}\0".encode()


class MountedSite(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix="mounted-"))
        self.addCleanup(shutil.rmtree, self.dir, ignore_errors=True)
        self.config = self.dir / "zeo.conf"
        self.start_server()
        databases = "".join(DATABASE.format(dir=self.dir, db=db, at=at) for db, at in MOUNTS.items())
        (self.dir / "zope.conf").write_text(f"instancehome {self.dir}\nclienthome {self.dir}\n{databases}")
        (self.dir / "inituser").write_text("admin:admin")
        warnings.simplefilter("ignore")
        make_wsgi_app({}, str(self.dir / "zope.conf"))
        logging.disable(logging.WARNING)
        from Products.CMFCore.indexing import processQueue
        from Products.CMFCore.interfaces import ICatalogTool
        from Products.CMFPlone.factory import addPloneSite

        with request() as app:
            site = addPloneSite(app, "Plone", extension_ids=["plone.app.contenttypes:default"])
            processQueue()
            transaction.savepoint()
            mount(site, "portal_catalog")
            mount(site, "files")
            site.getSiteManager().registerUtility(site.portal_catalog.aq_base, ICatalogTool)

    def start_server(self) -> None:
        (self.dir / "disks").mkdir()
        mirrors = "".join(MIRROR.format(dir=self.dir, db=db) for db in MOUNTS)
        self.config.write_text(f"<zeo>\naddress {self.dir}/zeo.sock\n</zeo>\n<admin>\naddress {self.dir}/admin.sock\n</admin>\n{mirrors}")
        with (self.dir / "log").open("w") as log:
            server = subprocess.Popen(["zeoraid", "serve", "-config", self.config], stdout=subprocess.PIPE, stderr=log)
        self.addCleanup(server.communicate, timeout=60)
        self.addCleanup(server.terminate)
        assert server.stdout and server.stdout.readline(), (self.dir / "log").read_text()

    def pack(self) -> None:
        """Pack every database, and empty the caches, which would stand in for what was removed."""
        for db in MOUNTS:
            command = ["zeoraid", "pack", "-config", str(self.config), "-mirror", db, "-yes"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        for database in Zope2.DB.databases.values():
            database.cacheMinimize()
            database.storage._cache.clear()
        for file in (self.dir / "cache").rglob("*.blob"):
            file.unlink()

    def places(self, data: bytes) -> list[str]:
        files = (file for file in (self.dir / "disks").rglob("*") if file.is_file())
        return [os.path.relpath(file, self.dir) for file in files if data in file.read_bytes()]

    def add(self, folder: str, name: str) -> None:
        """Add a file, and make it a related item of the file anchor."""
        from plone import api
        from plone.namedfile.file import NamedBlobFile

        with request() as app:
            blob = NamedBlobFile(content(name), "application/octet-stream", "file.bin")
            api.content.create(app.Plone[folder], "File", name, title(name), file=blob)
        with request() as app:
            api.relation.create(app.Plone.local.anchor, app.Plone[folder][name], "relatedItems")

    def move(self, source: str, name: str, target: str) -> None:
        from plone import api

        with request() as app:
            item = api.content.move(app.Plone[source][name], app.Plone[target])
            self.assertIsNot(item._p_jar, app.Plone[target]._p_jar)

    def delete(self, folder: str, name: str) -> None:
        """Delete a file. It must have no related items, or Plone's IntIds would refer to it for ever."""
        from plone import api

        with request() as app:
            api.content.delete(app.Plone[folder][name], check_linkintegrity=False)
        self.assertTrue(self.places(content(name)) and self.places(title(name).encode()))

    def check(self, expected: dict[str, str]) -> None:
        """Check that the catalog finds exactly these files, in their folders and with their data."""
        with request() as app:
            files = [brain.getObject() for brain in app.Plone.portal_catalog(portal_type="File")]
            self.assertEqual({file.id: file.getPhysicalPath()[2] for file in files}, expected)
            for file in files:
                self.assertEqual((file.title, file.file.data), (title(file.id), content(file.id)))
            related = [item for item in app.Plone.local.anchor.relatedItems if not item.isBroken()]
            self.assertEqual({item.to_object.id for item in related}, expected.keys())

    def test_packs_keep_moved_files_and_remove_deleted_ones(self) -> None:
        from plone import api

        with request() as app:
            api.content.create(app.Plone, "Folder", "local")
        self.add("local", "anchor")
        live = {"anchor": "local"}
        deleted: dict[str, int] = {}
        for week in range(4):
            for source, target in ("files", "local"), ("local", "files"):
                moved, gone, both = (f"{fate}-{source}-{week}" for fate in ("moved", "deleted", "moved-and-deleted"))
                self.add(source, moved)
                self.move(source, moved, target)
                live[moved] = target
                if week < 2:
                    self.add(source, gone)
                    self.delete(source, gone)
                    self.add(source, both)
                    self.move(source, both, target)
                    self.delete(target, both)
                    deleted[gone] = deleted[both] = week
            self.pack()
            self.check(live)
            # Two rounds remove a file from the databases, and the third replaces their old files.
            for name in (name for name, since in deleted.items() if week >= since + 2):
                self.assertEqual(self.places(content(name)) + self.places(title(name).encode()), [], name)


if __name__ == "__main__":
    unittest.main()
