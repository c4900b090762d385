"""Tests what the command says about access, recycle bins and several deletions."""

from __future__ import annotations

import sys
from types import ModuleType
from typing import Any

import Zope2
from BTrees.OOBTree import OOBTree
from fixtures import Case, add, last_tid, register, rest, roles_of, script, share, state
from persistent.mapping import PersistentMapping
from zeoraid.undelete import Refused, undelete
from ZODB.Connection import resetCaches
from zope.event import notify
from zope.lifecycleevent import ObjectCreatedEvent


def forget_classes() -> None:
    """Empty the object caches of all connections, so that the next load imports each class again."""
    resetCaches()
    Zope2.DB.historical_pool.clear()


class Access(Case):
    def test_folder_was_made_private(self) -> None:
        self.small_folder()
        rest("POST", f"{self.top}/@workflow/publish", {"include_children": True})
        rest("DELETE", self.news)
        self.assertNotIn("warning", self.expect(0, "would return", self.news))
        rest("POST", f"{self.top}/@workflow/retract")
        warning = f"the public can view {self.news}, {self.news}/page, but no longer {self.top}"
        self.expect(1, f"would return.*\n  warning: {warning}\ndry run: .* add -yes and -allow-withdrawn-access to commit", self.news)
        self.refused(f"{warning}\nhint: add -allow-withdrawn-access", self.news)
        with script() as app:
            self.assertRaisesRegex(Refused, warning, undelete, app, self.news)
        with script() as app:
            self.assertEqual(undelete(app, self.news, allow_withdrawn_access=True), [warning])

    def test_published_page_in_a_folder_that_was_always_private(self) -> None:
        add(self.news)
        rest("POST", f"{self.news}/@workflow/publish")
        rest("DELETE", self.news)
        self.expect(0, f"1 item returned .*\n  warning: the public can view {self.news}, but not {self.top}", self.news, "-yes")

    def test_folder_is_no_longer_shared(self) -> None:
        self.small_folder()
        register("guest")
        for path in self.top, f"{self.news}/page":
            share(path, "guest", Reader=True)
        rest("DELETE", self.news)
        self.assertNotIn("warning", self.expect(0, "would return", self.news))
        share(self.top, "guest", Reader=False)
        warning = f"guest can view {self.news}/page, but no longer {self.top}\n"
        self.refused(warning, self.news)
        self.expect(1, f"warning: {warning}", self.news, "-yes", "-allow-withdrawn-access")
        self.assertEqual(roles_of(f"{self.news}/page")["guest"], ("Reader",))

    def test_user_was_removed_and_the_name_given_to_another(self) -> None:
        self.small_folder()
        register("intern")
        share(self.top, "intern", Reader=True)
        share(f"{self.news}/page", "intern", Editor=True, Reader=True)
        share(self.news, "AuthenticatedUsers", Reader=True)
        rest("DELETE", self.news)
        for number in range(40):  # the BTree of users splits
            register(f"{'ai'[number % 2]}-{number}")
        self.assertNotIn("warning", self.expect(0, "would return", self.news))
        rest("DELETE", "/Plone/@users/intern")
        warning = f"the user or group intern was removed, but had roles on {self.news}/page\n"
        self.expect(1, f"warning: {warning}", self.news)
        self.refused(warning, self.news)
        register("intern")
        self.refused(warning, self.news)
        loss = f"intern loses the roles on {self.news}/page: Editor, Reader"
        self.expect(1, f"returned .*\n  not as it was: {loss}\n  warning: {warning}$", self.news, "-yes", "-allow-withdrawn-access")
        self.assertEqual(roles_of(f"{self.news}/page"), {"admin": ("Owner",)})
        self.assertIn("AuthenticatedUsers", roles_of(self.news))
        with script() as app:
            self.assertFalse(app.Plone.portal_catalog.unrestrictedSearchResults(allowedRolesAndUsers="user:intern"))


class RecycleBin(Case):
    def test_item_returns_only_when_no_bin_holds_it(self) -> None:
        entries: list[Any] = [lambda item: {"object": item}, lambda item: PersistentMapping(object=item), lambda item: item]
        for number, entry in enumerate(entries):
            name = f"page{number}"
            add(f"{self.top}/{name}")
            with script() as app:
                app.Plone.__annotations__["bin"] = OOBTree({f"{n}": n for n in range(100)})
            with script() as app:
                top = app.unrestrictedTraverse(self.top)
                app.Plone.__annotations__["bin"]["5a"] = entry(top[name].aq_base)
                top.manage_delObjects([name])
            with script() as app:  # the entry moves to another bucket
                app.Plone.__annotations__["bin"].update({f"5{n}": n for n in range(100)})
            self.refused(f"a recycle bin still holds {self.top}/{name}", f"{self.top}/{name}")
            with script() as app:  # this leaves the records of the buckets as they are
                app.Plone.__annotations__["bin"].clear()
            self.expect(0, "1 item returned", f"{self.top}/{name}", "-yes")


class MissingClass(Case):
    def test_class_that_only_the_site_has(self) -> None:
        from plone.app.contenttypes.content import Document

        module = ModuleType("addon")
        vars(module)["Page"] = page = type(Document)("Page", (Document,), {"__module__": "addon"})
        add(self.news, "Folder")
        sys.modules["addon"] = module
        try:
            with script() as app:
                item = page("page")
                item.portal_type = "Document"
                notify(ObjectCreatedEvent(item))
                app.unrestrictedTraverse(self.news)._setObject("page", item)
            rest("DELETE", self.news)
        finally:
            del sys.modules["addon"]
        forget_classes()
        self.refused(f"cannot import the class addon.Page, which {self.news}/page has", self.news)


class Several(Case):
    def test_preview_and_return_of_a_page_before_its_folder(self) -> None:
        self.small_folder()
        self.age()
        before = state(self.top)
        rest("DELETE", f"{self.news}/page")
        rest("DELETE", self.news)
        paths, tid = [f"{self.news}/page", self.news, self.news], last_tid()
        self.assertEqual(self.expect(0, "dry run", *paths).count("would return"), 2)
        self.assertEqual(last_tid(), tid)
        self.expect(0, "1 item returned", self.news, "-yes")
        self.expect(0, "(?s)already back.*1 item returned", *paths, "-yes")
        self.assert_state(before)

    def test_neighbors_return_to_their_places_in_either_order(self) -> None:
        for name in "abcd":
            add(f"{self.top}/{name}")
        self.age()
        before = state(self.top)
        for deleted, returned in ("bc", "bc"), ("bc", "cb"), ("cb", "cb"):
            for name in deleted:
                rest("DELETE", f"{self.top}/{name}")
            for name in returned:
                self.expect(0, "1 item returned", f"{self.top}/{name}", "-yes")
            self.assert_state(before)
