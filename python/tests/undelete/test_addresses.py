"""Tests the addresses that people paste, and what does not count as a deletion."""

from __future__ import annotations

from unittest import mock

from fixtures import Case, add, last_tid, rest, script
from zeoraid.undelete import undelete
from zope.interface import alsoProvides


class Addresses(Case):
    def test_what_a_browser_shows(self) -> None:
        path = f"{self.top}/büro plan"
        with script() as app:
            app.unrestrictedTraverse(self.top).invokeFactory("Document", "büro plan")
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_delObjects(["büro plan"])
        short = path.replace("büro plan", "b%C3%BCro%20plan").removeprefix("/Plone")
        for address in (
            f"/Plone{short}",
            short,
            path.removeprefix("/Plone/"),
            f"http://localhost:8080/Plone{short}/?_authenticator=a/b#top",
            f" https://www.example.org{short}/view\n",
            f"www.example.org{short}/edit",
            f"https://example.org/++api++{short}/@history/1",
            f"https://example.org/%2B%2Bapi%2B%2B{short}/%40%40download/file/view",
            f"{path}/@@images/image-400-0123.png",
            f"http://localhost/VirtualHostBase/https/example.org:443/Plone/++api++/VirtualHostRoot/_vh_cms{short}",
        ):
            with self.subTest(address):
                self.expect(0, f"would return to {path}\n", address)
        self.expect(0, f"would return to {path}\n", f"https://example.org{short}", "-tid", last_tid())
        with script() as app:
            self.assertEqual(undelete(app, f"https://example.org{short}/view"), [])
        self.assertEqual(rest("GET", self.top)["items_total"], 1)

    def test_link_by_uid(self) -> None:
        self.small_folder()
        folder, page = (rest("GET", path)["UID"] for path in (self.news, f"{self.news}/page"))
        rest("DELETE", self.news)
        self.refused(f"its container {self.news} was deleted", f"../resolveuid/{page}")
        self.expect(0, f"would return to {self.news}\n", f"https://example.org/en/resolveuid/{folder}/@@images/image")

    def test_name_that_looks_like_a_view_or_an_escape(self) -> None:
        add(self.news, "Folder")
        with script() as app:
            for name in "year_view", "a b", "a%20b":
                app.unrestrictedTraverse(self.news).invokeFactory("Document", name)
        with script() as app:
            app.unrestrictedTraverse(self.news).manage_delObjects(["a b", "a%20b"])
        self.expect(0, f"would return to {self.news}/a%20b\n", f"{self.news}/a%20b")
        self.expect(0, f"would return to {self.news}/a b\n", f"http://example.org{self.news}/a%20b")
        rest("DELETE", self.news)
        for name in "year_view", "year_view/view", "unknown":
            self.refused(f"its container {self.news} was deleted", f"http://example.org{self.news}/{name}")

    def test_address_that_fits_two_sites(self) -> None:
        from plone.base.interfaces import INavigationRoot

        for site in "/Plone/north", "/Plone/south":
            add(site, "Folder")
            add(f"{site}/contact-us")
            with script() as app:
                alsoProvides(app.unrestrictedTraverse(site), INavigationRoot)
        address = "https://south.example.org/contact-us"
        rest("DELETE", "/Plone/north/contact-us")
        self.refused(r"ambiguous.* /Plone/north/contact-us, /Plone/south/contact-us \(not deleted\)", address)
        rest("DELETE", "/Plone/south/contact-us")
        self.refused("ambiguous.* /Plone/north/contact-us, /Plone/south/contact-us\n", address)
        with script() as app:
            app.virtual_hosting.set_map("south.example.org/Plone/south")
        self.expect(0, "returned to /Plone/south/contact-us", address, "-yes")

    def test_nearest_deletions(self) -> None:
        for name in "annual-report", "draft", "zebra":
            add(f"{self.top}/{name}")
        rest("PATCH", f"{self.top}/draft", {"id": "minutes"})
        for name in "annual-report", "minutes", "zebra":
            rest("DELETE", f"{self.top}/{name}")
        self.refused(f"nearest deletions are {self.top}/annual-report, ", "https://example.org/cms/Anual-Report/view")
        with mock.patch("zeoraid.undelete._lookup.SEARCHED", 1), mock.patch("zeoraid.undelete._history.BATCH", 1):
            add(self.news)  # the deletions are no longer recent
            self.refused(f"nearest deletions are {self.top}/zebra, ", f"{self.top.removeprefix('/Plone')}/zebras")
            self.refused(f"renamed.*nearest deletions are {self.top}/minutes, ", f"{self.top}/draft")
            self.refused(f"that item exists.* {self.top}/zebra", f"https://example.org{self.top}")
        for address in "https://example.org/", "http://[", "", "/@@search":
            self.refused("found no deletion", address)


class NoDeletion(Case):
    def test_new_site(self) -> None:
        # This file runs before the tests that pack away the creation of the site.
        self.assertNotIn("/acl_users", self.expect(0, ".", "-since", "2020-01-01"))

    def test_check_in(self) -> None:
        add(self.news)
        for method in "PATCH", "DELETE":  # checks in, and cancels
            self.assertEqual(self.listed(), [])
            rest("POST", f"{self.news}/@workingcopy")
            rest("PATCH", f"{self.top}/copy_of_news", {"title": method})
            rest(method, f"{self.top}/copy_of_news/@workingcopy")
        self.assertEqual([entry["title"] for entry in self.listed()], ["DELETE"])
