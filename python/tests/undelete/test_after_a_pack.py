"""Tests the return of items that a pack has removed."""

from __future__ import annotations

import os
import subprocess

import Zope2
from fixtures import (
    DIR,
    Case,
    add,
    last_tid,
    pack,
    rest,
    script,
    state,
)
from persistent.mapping import PersistentMapping
from ZODB.Connection import TransactionMetaData
from ZODB.serialize import ObjectWriter


class AfterAPack(Case):
    def test_folder_returns_from_the_archive(self) -> None:
        self.full_folder()
        before = state(self.top)
        with script() as app:
            photo = app.unrestrictedTraverse(f"{self.news}/photo")._p_oid
        rest("DELETE", self.news)
        deleted, archive, key = last_tid(), str(DIR / "archive"), ["-key-file", str(DIR / "key")]
        os.mkdir(archive)
        for arguments in ["backup", "init", archive], ["copy", str(DIR / "zeo.sock"), archive]:
            subprocess.run(["zeoraid", *arguments, *key], check=True, capture_output=True)
        add("/Plone/work-after-the-backup")
        pack()
        self.refused("found no deletion.*\n.*-source", self.news)
        self.expect(0, "a pack has removed the earlier history")
        self.refused("is not a backup|found no deletion", self.news, "-source", str(DIR / "Mounted.fs"))
        self.refused("no key was given", self.news, "-source", archive)
        self.refused(f"lacks the blob of {self.news}/photo", self.news, "-source", str(DIR / "Data.fs.old"))
        self.expect(1, "replaced by an empty file", self.news, "-source", str(DIR / "Data.fs.old"), "-allow-missing-blobs")
        self.assertEqual([entry["tid"] for entry in self.listed("-source", archive, *key)], [deleted])
        # Python's FileStorage can give the oid of a removed object to a new one.
        storage, txn = Zope2.DB.storage, TransactionMetaData()
        storage.tpc_begin(txn)
        storage.store(photo, bytes(8), ObjectWriter().serialize(PersistentMapping()), "", txn)
        storage.tpc_vote(txn)
        storage.tpc_finish(txn)
        self.refused("may belong to another object", self.news, "-source", archive, *key)
        pack()
        self.expect(0, "5 items returned", self.news, "-source", archive, *key, "-yes")
        pack()
        self.assert_state(before)
        rest("GET", "/Plone/work-after-the-backup")

    def test_catalog_returns(self) -> None:
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_addProduct["ZCatalog"].manage_addZCatalog("news", "News")
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_delObjects(["news"])
        pack()
        self.expect(0, "1 item returned", self.news, "-source", str(DIR / "Data.fs.old"), "-yes")
