"""Databases that start as copies of each other, and in which the same operation has the same result."""

from __future__ import annotations

import importlib
import random
import shutil
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import transaction
import Zope2
from fixtures import script
from ZODB import DB
from ZODB.FileStorage import FileStorage

NAME = "Volto"
SITE = f"/{NAME}"
EPOCH = 1_600_000_000
MODEL = """
<model xmlns="http://namespaces.plone.org/supermodel/schema" xmlns:lingua="http://namespaces.plone.org/supermodel/lingua">
  <schema>
    <field name="code" type="zope.schema.TextLine" lingua:independent="true"><required>False</required></field>
    <field name="sponsor" type="z3c.relationfield.schema.RelationChoice" lingua:independent="true">
      <required>False</required>
    </field>
  </schema>
</model>
"""


class World:
    """A database in a directory, which is empty or a copy of another."""

    def __init__(self, directory: Path, original: Path | None = None) -> None:
        self.directory = directory
        if original:
            shutil.copytree(original, directory)
        directory.mkdir(exist_ok=True)
        storage = FileStorage(str(directory / "Data.fs"), blob_dir=str(directory / "blobs"))
        self.db = DB(storage, database_name="main", cache_size=50_000)
        self.db.classFactory = Zope2.DB.classFactory

    def remove(self) -> None:
        self.db.close()
        shutil.rmtree(self.directory)

    @contextmanager
    def served(self) -> Iterator[None]:
        """Let requests, scripts and the command use this database."""
        with mock.patch.object(Zope2, "DB", self.db), mock.patch.object(Zope2.bobo_application, "_db", self.db):
            yield

    @contextmanager
    def site(self, commit: bool = False) -> Iterator[Any]:
        """Yield the site as a request sees it."""
        from plone.browserlayer.layer import mark_layer

        with self.served(), script(NAME) as app:
            mark_layer(app[NAME], SimpleNamespace(request=app.REQUEST))
            yield app[NAME]
            if not commit:
                transaction.abort()


@contextmanager
def moment(step: int) -> Iterator[None]:
    """Stop Plone's clocks at a minute that belongs to the step, and derive new UIDs and catalog ids from it."""
    from Products.ZCatalog.Catalog import Catalog

    update = Catalog.updateMetadata

    def update_metadata(catalog: Any, obj: Any, path: str, rid: int | None) -> Any:
        # Unsorted results come in the order of these ids, and Plone acts on the first of two rival translations.
        catalog._v_nextid = random.Random(f"{step} {path}").randrange(1, 2**31 - 1, 4000)
        return update(catalog, obj, path, rid)

    now, numbers = float(EPOCH + 60 * step), random.Random(step)
    clock, date = SimpleNamespace(time=lambda: now), datetime.fromtimestamp(now, UTC)
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(Catalog, "updateMetadata", update_metadata))
        for module, name, value in (
            ("DateTime.DateTime", "_system_time", clock.time),
            ("Products.CMFEditions.ArchivistTool", "time", clock),
            ("Products.CMFEditions.CopyModifyMergeRepositoryTool", "time", clock),
            ("plone.app.discussion.conversation", "time", clock),
            ("plone.app.discussion.comment", "localized_now", lambda: date),
            ("plone.app.discussion.browser.comments", "localized_now", lambda: date),
            ("plone.uuid.generator", "uuid", SimpleNamespace(uuid4=lambda: uuid.UUID(int=numbers.getrandbits(128)))),
        ):
            stack.enter_context(mock.patch.object(importlib.import_module(module), name, value))
        yield


def install(world: World) -> None:
    """Create a Volto site in English and French, whose pages have two language-independent fields."""
    from OFS.Application import Application
    from plone.app.multilingual.browser.setup import SetupMultilingualSite
    from Products.CMFPlone.factory import addPloneSite

    with world.db.transaction() as connection:
        app = connection.root()["Application"] = Application()
        app.acl_users._doAddUser("admin", "admin", ["Manager"], [])
    with world.served(), moment(0):
        with script(NAME) as app:
            profiles = ["plone.app.contenttypes", "plone.volto", "plone.app.discussion", "plone.app.iterate"]
            addPloneSite(app, NAME, extension_ids=[f"{name}:default" for name in profiles])
        with script(NAME) as app:
            site = app[NAME]
            site.portal_registry["plone.available_languages"] = ["en", "fr"]
            site.portal_registry["plone.app.discussion.interfaces.IDiscussionSettings.globally_enabled"] = True
            site.portal_setup.runAllImportStepsFromProfile("profile-plone.app.multilingual:default")
            SetupMultilingualSite().setupSite(site)
            site.acl_users.userFolderAddUser("reader", "reader", ["Member"], [])
            site.portal_types.Folder.global_allow = True
            pages = site.portal_types.Document
            behaviors = tuple(dict.fromkeys((*pages.behaviors, "plone.allowdiscussion", "plone.translatable")))
            pages.manage_changeProperties(behaviors=behaviors, model_source=MODEL, model_file="", allow_discussion=True)
