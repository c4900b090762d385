"""Packs two Plone sites on one server, one with a mounted folder and catalog. It needs Plone, and zeoraid on the PATH:

    python python/tests/mounted_check.py

Before each round of packs, editors move files, also between the databases, and delete others.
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
import ZEO
import ZODB
import Zope2
from AccessControl.SecurityManagement import newSecurityManager
from Testing.makerequest import makerequest
from zope.component.hooks import site as current_site
from zope.globalrequest import setRequest
from Zope2.Startup.run import make_wsgi_app

MOUNTS = {"main": "/", "files": "/Plone/files", "catalog": "/Plone/portal_catalog"}
STORAGES = {"main": "1", "files": "2", "catalog": "3"}
SHOP = "files"  # the other site's storage has a misleading name
SITES = """
<site intranet>
  database main 1
  database files 2
  database catalog 3
</site>
<site shop>
  database main files
</site>
"""
MIRRORS = [*STORAGES.values(), SHOP]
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
    storage {storage}
    blob-dir {dir}/cache/{db}
  </zeoclient>
</zodb_db>
"""


@contextmanager
def request(db: Any) -> Iterator[Any]:
    """Yield the root object to an administrator, and commit."""
    app = makerequest(Zope2.app(db.open()))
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


def blob(name: str) -> Any:
    from plone.namedfile.file import NamedBlobFile

    return NamedBlobFile(content(name), "application/octet-stream", "file.bin")


class Editor:
    """Changes the files of one site."""

    def __init__(self, test: unittest.TestCase, db: Any) -> None:
        from plone import api

        self.test, self.db = test, db
        self.live: dict[str, str] = {}  # the folder of each file
        with request(db) as app:
            if "files" in db.databases:
                test.assertIsNot(app.Plone.files._p_jar, app._p_jar)
            else:
                api.content.create(app.Plone, "Folder", "files")
        self.add("local", "anchor")

    def add(self, folder: str, name: str) -> None:
        from plone import api

        with request(self.db) as app:
            api.content.create(app.Plone[folder], "File", name, title(name), file=blob(name))
        self.relate(folder, name)

    def relate(self, folder: str, name: str) -> None:
        """Make a file a related item of the file anchor."""
        from plone import api

        with request(self.db) as app:
            api.relation.create(app.Plone.local.anchor, app.Plone[folder][name], "relatedItems")
        self.live[name] = folder

    def move(self, source: str, name: str, target: str) -> None:
        from plone import api

        with request(self.db) as app:
            item = api.content.move(app.Plone[source][name], app.Plone[target])
            self.test.assertIs(item._p_jar, app.Plone[source]._p_jar)
        self.live[name] = target

    def delete(self, folder: str, name: str) -> None:
        """Delete a file. It must have no related items, or Plone's IntIds would refer to it for ever."""
        from plone import api

        with request(self.db) as app:
            api.content.delete(app.Plone[folder][name], check_linkintegrity=False)
        del self.live[name]

    def check(self) -> None:
        """Check that the catalog finds exactly the live files, in their folders and with their data."""
        with request(self.db) as app:
            files = [brain.getObject() for brain in app.Plone.portal_catalog(portal_type="File")]
            self.test.assertEqual({file.id: file.getPhysicalPath()[2] for file in files}, self.live)
            for file in files:
                self.test.assertEqual((file.title, file.file.data), (title(file.id), content(file.id)))
            related = [item for item in app.Plone.local.anchor.relatedItems if not item.isBroken()]
            self.test.assertEqual({item.to_object.id for item in related}, self.live.keys())


class TwoSites(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix="mounted-"))
        self.addCleanup(shutil.rmtree, self.dir, ignore_errors=True)
        self.config = self.dir / "zeo.conf"
        self.start_server()
        databases = "".join(DATABASE.format(dir=self.dir, db=db, at=at, storage=STORAGES[db]) for db, at in MOUNTS.items())
        (self.dir / "zope.conf").write_text(f"instancehome {self.dir}\nclienthome {self.dir}\n{databases}")
        (self.dir / "inituser").write_text("admin:admin")
        warnings.simplefilter("ignore")
        make_wsgi_app({}, str(self.dir / "zope.conf"))
        logging.disable(logging.WARNING)
        from plone import api
        from Products.CMFCore.interfaces import ICatalogTool
        from Products.CMFPlone.factory import addPloneSite

        with request(Zope2.DB) as app:
            addPloneSite(app, "Plone", extension_ids=["plone.app.contenttypes:default"])
        with request(Zope2.DB) as app:
            folder = api.content.create(app.Plone, "Folder", "local")
            api.content.create(folder, "File", "twin", title("twin"))  # empty, because ZEO's client copies no blobs
        # A copy is faster than a second installation, and has exactly the same oids and classes.
        shop = ZEO.client(str(self.dir / "zeo.sock"), storage=SHOP, blob_dir=str(self.dir / "cache" / "shop"))
        self.addCleanup(shop.close)
        shop.copyTransactionsFrom(Zope2.DB.storage)
        self.sites = {"intranet": Zope2.DB, "shop": ZODB.DB(shop, database_name="main")}
        with request(Zope2.DB) as app:
            site = app.Plone
            mount(site, "portal_catalog")
            mount(site, "files")
            site.getSiteManager().registerUtility(site.portal_catalog.aq_base, ICatalogTool)

    def start_server(self) -> None:
        (self.dir / "disks").mkdir()
        mirrors = "".join(MIRROR.format(dir=self.dir, db=db) for db in MIRRORS) + SITES
        self.config.write_text(f"<zeo>\naddress {self.dir}/zeo.sock\n</zeo>\n<admin>\naddress {self.dir}/admin.sock\n</admin>\n{mirrors}")
        with (self.dir / "log").open("w") as log:
            server = subprocess.Popen(["zeoraid", "serve", "-config", self.config], stdout=subprocess.PIPE, stderr=log)
        self.addCleanup(server.communicate, timeout=60)
        self.addCleanup(server.terminate)
        assert server.stdout and server.stdout.readline(), (self.dir / "log").read_text()

    def zeoraid(self, *args: str) -> None:
        done = subprocess.run(["zeoraid", *args, "-config", self.config], capture_output=True, text=True, timeout=120, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def pack(self) -> None:
        """Pack every database, and empty the caches, which would stand in for what was removed."""
        for mirror in MIRRORS:
            self.zeoraid("pack", "-mirror", mirror, "-yes")
        for database in (*Zope2.DB.databases.values(), self.sites["shop"]):
            database.cacheMinimize()
            database.storage._cache.clear()
        for file in (self.dir / "cache").rglob("*.blob"):
            file.unlink()

    def places(self, data: bytes) -> list[str]:
        files = (file for file in (self.dir / "disks").rglob("*") if file.is_file())
        return [os.path.relpath(file, self.dir) for file in files if data in file.read_bytes()]

    def test_packs_keep_moved_files_and_remove_deleted_ones(self) -> None:
        editors = {site: Editor(self, db) for site, db in self.sites.items()}
        # The intranet gets a reference to the oid and class of a file that the shop deletes.
        for site, data in ("intranet", "twin"), ("shop", "order"):
            with request(self.sites[site]) as app:
                app.Plone.local.twin.file = blob(data)
            editors[site].relate("local", "twin")
        editors["intranet"].move("local", "twin", "files")
        editors["shop"].delete("local", "twin")
        self.assertTrue(self.places(content("order")))
        deleted = {"order": 0}
        for week in range(4):
            moves = [("intranet", "files", "local"), ("intranet", "local", "files")]
            if week == 0:
                moves.append(("shop", "local", "files"))
            for site, source, target in moves:
                editor = editors[site]
                moved, gone, both = (f"{site}-{fate}-{source}-{week}" for fate in ("moved", "deleted", "moved-and-deleted"))
                editor.add(source, moved)
                editor.move(source, moved, target)
                if week < 2:
                    editor.add(source, gone)
                    editor.delete(source, gone)
                    editor.add(source, both)
                    editor.move(source, both, target)
                    editor.delete(target, both)
                    for name in gone, both:
                        self.assertTrue(self.places(content(name)) and self.places(title(name).encode()))
                        deleted[name] = week
            self.pack()
            for editor in editors.values():
                editor.check()
            # Two rounds remove a file from the databases, and the third replaces their old files.
            for name in (name for name, since in deleted.items() if week >= since + 2):
                self.assertEqual(self.places(content(name)) + self.places(title(name).encode()), [], name)
        self.zeoraid("check", "-strict")


if __name__ == "__main__":
    unittest.main()
