"""Tests what returns with an item."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import Zope2
from fixtures import (
    Case,
    add,
    last_tid,
    link,
    request,
    rest,
    script,
    state,
    tool_state,
)
from zeoraid.undelete import undelete
from zope.component import getUtility


class Returning(Case):
    def test_folder_is_as_it_was(self) -> None:
        self.full_folder()
        before = state(self.top)
        rest("DELETE", self.news, user="editor")
        deleted = last_tid()
        add("/Plone/later-work")
        tid = last_tid()
        self.expect(0, f'{deleted} .* editor +5 items  {self.news}  "News"\n5 items would return.*\n  warning: the public can view {self.news}/one, but not {self.top}\ndry run', self.news)
        self.assertEqual(last_tid(), tid)
        self.expect(0, f"5 items returned to {self.news}\n  warning: .*\n$", self.news, "-yes")
        self.assert_state(before)
        rest("GET", "/Plone/later-work")
        self.refused("already back", self.news)
        # The content must also work as before.
        rest("PATCH", f"{self.news}/one/@history", {"version": 0})
        self.assertEqual(rest("GET", f"{self.news}/one")["title"], "One")
        rest("DELETE", self.news)
        self.expect(0, "5 items returned", self.news, "-yes")

    def test_default_page_is_as_it_was(self) -> None:
        self.full_folder()
        before = state(self.top)
        rest("DELETE", f"{self.news}/one")
        (entry,) = self.listed()
        self.expect(0, "1 item returned", "-tid", entry["tid"], "-oid", entry["oid"], "-yes")
        self.assert_state(before)
        with script() as app:
            self.assertEqual(app.unrestrictedTraverse(self.news).getDefaultPage(), "one")

    def test_items_of_one_transaction_return_together(self) -> None:
        first = add(f"{self.top}/a")
        second = add(f"{self.top}/b", relatedItems=[first["UID"]], text=link(first))
        rest("PATCH", f"{self.top}/a", {"relatedItems": [second["UID"]]})
        add(f"{self.top}/c")
        self.age()
        before = state(self.top)
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_delObjects(["a", "b"])
        self.expect(0, "(?s)returned.*returned", "-tid", last_tid(), "-yes")
        self.assert_state(before)

    def test_taken_name(self) -> None:
        self.small_folder()
        uid = rest("GET", f"{self.news}/page")["UID"]
        rest("DELETE", self.news)
        add(self.news, title="Newer")
        self.refused("is taken\n.*-as NAME", self.news)
        for name in "a/b", "_a", "", "portal_catalog":
            self.refused("is not allowed", self.news, "-as", name)
        self.expect(0, f"returned to {self.top}/old", self.news, "-as", "old", "-yes")
        self.assertEqual(rest("GET", self.news)["title"], "Newer")
        self.assertEqual(rest("GET", f"{self.top}/old")["id"], "old")
        (found,) = rest("GET", f"/Plone/@search?UID={uid}")["items"]
        self.assertRegex(found["@id"], f"{self.top}/old/page$")
        self.refused(f"already back, at {self.top}/old", self.news, "-as", "again")

    def test_moved_container(self) -> None:
        self.small_folder()
        rest("DELETE", f"{self.news}/page")
        rest("PATCH", self.news, {"id": "renamed"})
        add(self.news, "Folder")
        self.expect(0, f"return to {self.top}/renamed/page", f"{self.top}/renamed/page")
        self.expect(0, f"returned to {self.top}/renamed/page", f"{self.news}/page", "-yes")
        self.assertEqual(rest("GET", f"{self.top}/renamed")["items_total"], 1)

    def test_deleted_container(self) -> None:
        self.small_folder()
        rest("DELETE", f"{self.news}/page")
        rest("DELETE", self.news)
        self.refused(f"its container {self.news} has been deleted too", f"{self.news}/page")
        self.expect(0, "(?s)1 item returned.*1 item returned", self.news, f"{self.news}/page", "-yes")

    # Without rule B16: A pack removes objects that were written but not yet attached. A page that
    # was moved out loses its later edits.
    def test_child_that_was_moved_out_stays(self) -> None:
        from plone import api

        self.small_folder()
        add(f"{self.news}/other")
        add(f"{self.top}/stray")
        with script() as app:
            top = app.unrestrictedTraverse(self.top)
            api.content.move(top.news.page, top)
            api.content.move(top.stray, top.news)
            top.news.manage_delObjects(["other"])
            top.manage_delObjects(["news"])
        self.assertEqual([entry["path"] for entry in self.listed()], [self.news, f"{self.top}/stray"])
        rest("PATCH", f"{self.top}/page", {"title": "Edited"})
        page = rest("GET", f"{self.top}/page")
        self.expect(1, f"2 items returned.*\n.*{self.news}/page is at {self.top}/page now", self.news, "-yes")
        self.assertEqual(rest("GET", f"{self.top}/page"), page)
        self.assertEqual([item["title"] for item in rest("GET", self.news)["items"]], ["Other"])
        with script() as app:
            self.assertEqual(app.unrestrictedTraverse(self.news).objectIds(), ["other"])

    def test_imported_copy(self) -> None:
        self.small_folder()
        rest("PATCH", f"{self.news}/page", {"title": "Second version"})
        history = rest("GET", f"{self.news}/page/@history")
        with script() as app:
            exported = app._p_jar.exportFile(app.unrestrictedTraverse(self.news)._p_oid)
        rest("DELETE", self.news)
        deleted = last_tid()
        with script() as app, exported:
            exported.seek(0)
            copy = app._p_jar.importFile(exported)
            copy._setId("copy")
            app.unrestrictedTraverse(self.top)._setObject("copy", copy)
        self.refused(f"{self.top}/copy has the UID of {self.news}", self.news)
        rest("DELETE", f"{self.top}/copy")
        self.expect(0, "2 items returned", "-tid", deleted, "-yes")
        self.assertEqual(rest("GET", f"{self.news}/page/@history"), history)

    def test_later_work_is_kept_and_losses_are_listed(self) -> None:
        from plone.app.redirector.interfaces import IRedirectionStorage
        from zope.intid.interfaces import IIntIds
        from zope.keyreference.interfaces import IKeyReference

        self.full_folder()
        with script() as app:
            intid = getUtility(IIntIds).getId(app.unrestrictedTraverse(f"{self.news}/inner/two"))
            (alias,) = getUtility(IRedirectionStorage).redirects(self.news)
        rest("DELETE", self.news)
        rest("PATCH", f"{self.top}/last", {"relatedItems": [], "title": "Edited"})
        rest("DELETE", f"{self.top}/first")
        add(f"{self.top}/newer")
        with script() as app:
            getUtility(IRedirectionStorage).add(alias, f"{self.top}/last")
            intids, key = getUtility(IIntIds), IKeyReference(app.unrestrictedTraverse(f"{self.top}/newer"))
            del intids.refs[intids.ids[key]]
            intids.refs[intid], intids.ids[key] = key, intid
        last = rest("GET", f"{self.top}/last")
        out = self.expect(1, "5 items returned", self.news, "-yes")
        self.assertIn(f"relatedItems from {self.top}/last to {self.news}/one is gone", out)
        self.assertIn(f"relatedItems from {self.news}/inner/two to {self.top}/first is broken", out)
        self.assertIn(f"the redirect from {alias}", out)
        for field in "title", "modified", "relatedItems":
            self.assertEqual(rest("GET", f"{self.top}/last")[field], last[field])
        self.assertEqual([item["title"] for item in rest("GET", f"{self.news}/one")["relatedItems"]], ["Old-Name"])
        with script() as app:
            self.assertEqual(getUtility(IIntIds).getObject(intid).id, "newer")
            self.assertEqual(getUtility(IRedirectionStorage).get(alias), f"{self.top}/last")
        self.expect(0, "1 item returned", f"{self.top}/first", "-yes")
        self.assertEqual([item["title"] for item in rest("GET", f"{self.news}/inner/two")["relatedItems"]], ["First"])

    def test_earlier_deletion_of_an_item_that_was_edited_since(self) -> None:
        add(self.news)
        rest("DELETE", self.news)
        first = last_tid()
        with script() as app:
            self.assertEqual(undelete(app, self.news), [])
        rest("PATCH", self.news, {"title": "Edited"})
        rest("DELETE", self.news)
        self.refused("has been changed after this deletion", "-tid", first)
        self.expect(0, '"Edited"', self.news, "-yes")

    def test_subsite_leaves_the_utilities_of_its_site_alone(self) -> None:
        from five.localsitemanager import make_objectmanager_site

        self.small_folder()
        with script() as app:
            make_objectmanager_site(app.unrestrictedTraverse(self.news))
        rest("DELETE", self.news)
        add(f"{self.top}/later")
        self.expect(0, "2 items returned", self.news, "-yes")
        written = [record.data for txn in Zope2.DB.storage.iterator(Zope2.DB.lastTransaction()) for record in txn]
        self.assertFalse([data for data in written if b"RedirectionStorage" in data[:80]])

    def test_catalog_of_plain_zope(self) -> None:
        from Products.ZCatalog.ZCatalog import ZCatalog

        with script() as app:
            app.manage_addFolder("plain")
            app.plain._setObject("Catalog", ZCatalog("Catalog"))
            app.plain.Catalog.addIndex("title", "FieldIndex")
            app.plain.manage_addFolder("a")
            app.plain.a.manage_addFolder("indexed", "Title")
            app.plain.Catalog.catalog_object(app.plain.a.indexed)
        with script() as app:
            app.plain.Catalog.uncatalog_object("/plain/a/indexed")
            app.plain.manage_delObjects(["a"])
        self.expect(0, "2 items returned", "/plain/a", "-as", "b", "-yes")
        with script() as app:
            self.assertEqual([brain.getPath() for brain in app.plain.Catalog.getAllBrains()], ["/plain/b/indexed"])

    def test_catalog_whose_past_is_unknown(self) -> None:
        """This is the case if the catalog is in a database of its own."""
        from zeoraid.undelete._tree import Tree

        add(self.news, allow_discussion=True)
        rest("POST", f"{self.news}/@comments", {"text": "A comment"})
        self.age()
        before, old = tool_state(self.top), Tree.state_of
        rest("DELETE", self.news)
        with mock.patch.object(Tree, "state_of", lambda tree, obj: None if hasattr(obj, "aq_base") and hasattr(obj.aq_base, "_catalog") else old(tree, obj)):
            self.expect(0, "1 item returned", self.news, "-yes")
        self.assertEqual(tool_state(self.top), before)

    def test_working_copy_is_listed(self) -> None:
        add(self.news)
        rest("POST", f"{self.news}/@workingcopy")
        rest("DELETE", f"{self.top}/copy_of_news")
        self.expect(1, "is a working copy", f"{self.top}/copy_of_news")

    @contextmanager
    def racing(self, action: Callable[[], object]) -> Iterator[None]:
        """Let another thread act when the command has attached the item, before its first commit."""
        pending = [threading.Thread(target=action)]

        def interrupt(site: Any) -> None:
            while pending:
                thread = pending.pop()
                thread.start()
                thread.join()

        with self.fault(interrupt):
            yield

    def test_conflict_is_retried_and_nothing_shows_early(self) -> None:
        self.small_folder()
        rest("DELETE", self.news)
        seen = []

        def edit() -> None:
            seen.append(request("GET", self.news, status="*").status_int)
            add(f"{self.top}/meanwhile")

        with self.racing(edit):
            self.expect(0, "2 items returned", self.news, "-yes")
        self.assertEqual(seen, [404])
        self.assertEqual([item["title"] for item in rest("GET", self.top)["items"]], ["News", "Meanwhile"])

    def test_container_that_is_deleted_meanwhile(self) -> None:
        with script() as app:
            app.manage_addFolder("outer")
            app.outer.manage_addFolder("inner")
            app.outer.inner.manage_addFolder("item")
        with script() as app:
            app.outer.inner.manage_delObjects(["item"])

        def delete() -> None:
            with script() as app:
                app.manage_delObjects(["outer"])

        with self.racing(delete):
            self.expect(3, "has been deleted too", "/outer/inner/item", "-yes")
