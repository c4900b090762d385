"""Tests multilingual sites."""

from __future__ import annotations

from typing import Any
from unittest import mock

from fixtures import (
    Case,
    add,
    add_image,
    last_tid,
    link,
    request,
    rest,
    script,
    tool_state,
)


class Languages(Case):
    """The assets folders of all languages share one BTree. This site has its catalog in a mounted database."""

    french_assets: str

    @classmethod
    def setUpClass(cls) -> None:
        from OFS.Application import Application
        from plone.app.multilingual.browser.setup import SetupMultilingualSite
        from Products.CMFCore.interfaces import ICatalogTool
        from Products.CMFPlone.factory import addPloneSite
        from Products.ZODBMountPoint.MountedObject import MountedObject

        super().setUpClass()
        with script("Languages") as app:
            addPloneSite(app, "Languages", extension_ids=["plone.app.contenttypes:default", "plone.restapi:default"])
        with script("Languages") as app:
            site, mount = app.Languages, MountedObject("/Languages/portal_catalog")
            mounted = mount._getMountedConnection(app._p_jar)
            root = mounted.root().setdefault("Application", Application())
            root.manage_addFolder("Languages")
            with app._p_jar.exportFile(site.portal_catalog._p_oid) as exported:
                exported.seek(0)
                root.Languages._setObject("portal_catalog", mounted.importFile(exported), suppress_events=True)
            site._delOb("portal_catalog")
            site._setOb("portal_catalog", mount)
            site.getSiteManager().registerUtility(site.portal_catalog.aq_base, ICatalogTool)
        with script("Languages") as app:
            app.Languages.portal_registry["plone.available_languages"] = ["en", "fr"]
            app.Languages.portal_setup.runAllImportStepsFromProfile("profile-plone.app.multilingual:default")
            SetupMultilingualSite().setupSite(app.Languages)
            (name,) = app.Languages.fr.objectIds()  # it is translated
            cls.french_assets = f"/Languages/fr/{name}"

    def setUp(self) -> None:
        self.en, self.fr, self.name = "/Languages/en", "/Languages/fr", self.id().rpartition(".test_")[2]
        self.image = f"assets/{self.name}"
        self.uid = add_image(f"{self.en}/{self.image}")["UID"]

    def assert_assets(self, *expected: str) -> None:
        """Check that both languages list, serve and find exactly these of the test's assets."""
        for top in f"{self.en}/assets", self.french_assets:
            with script("Languages") as app:
                listed = [name for name in app.unrestrictedTraverse(top).objectIds() if name.startswith(self.name)]
            found = [item["id"] for item in rest("GET", f"{top}/@search?path.depth=1&metadata_fields=id")["items"]]
            self.assertCountEqual(listed, [self.name + suffix for suffix in expected])
            self.assertCountEqual([name for name in found if name.startswith(self.name)], listed)
            for name in listed:
                request("GET", f"{top}/{name}/@@download", accept="*/*")

    # The images are live at another path, but were not moved out: removing them would affect all languages.
    def test_language_is_as_it_was(self) -> None:
        folder = add(f"{self.en}/assets/folder", "Folder")
        add_image(f"{self.en}/assets/folder/inner", relatedItems=[self.uid])
        add(f"{self.en}/{self.name}", text=link(folder), relatedItems=[self.uid])
        add(f"{self.fr}/{self.name}", relatedItems=[self.uid.replace("-en", "-fr")])

        def summary() -> dict[str, Any]:
            entries = tool_state("/Languages").items()
            return {f"{path} {key}": entry.get(key) for path, entry in entries for key in ("intid", "from_id", "to_id")}

        before = summary()
        for path in self.fr, self.french_assets, self.en:
            rest("DELETE", path)
            self.expect(0, f"items returned to {path}\n$", path, "-yes")
            self.assert_assets("")
            self.assertEqual(set(summary().items()) ^ set(before.items()), set(), path)

    def test_guard_alone_saves_the_assets(self) -> None:
        rest("DELETE", self.fr)
        with mock.patch("zeoraid.undelete._restore.Attempt.sharers", return_value=[]):
            self.refused(f"would remove .*{self.en}/assets/", self.fr)
        self.expect(0, "returned", self.fr, "-yes")
        self.assert_assets("")

    def test_guard_reads_the_mounted_catalog(self) -> None:
        add(f"{self.fr}/{self.name}")
        rest("DELETE", f"{self.fr}/{self.name}")
        with self.fault(lambda site: site.catalog.uncatalog_object(self.en)):
            self.refused(f"the entry of {self.en} in /Languages/portal_catalog", f"{self.fr}/{self.name}")

    def test_later_changes_to_the_assets_stay(self) -> None:
        for suffix in "-deleted", "-moved":
            add_image(f"{self.en}/{self.image}{suffix}")
        rest("DELETE", self.fr)
        add_image(f"{self.en}/{self.image}-new")
        rest("PATCH", f"{self.en}/{self.image}", {"title": "Edited"})
        add(f"{self.en}/{self.name}-page", text=link({"UID": self.uid}))  # gives the image a new intid
        rest("DELETE", f"{self.en}/{self.image}-deleted")
        rest("POST", f"{self.en}/@move", {"source": f"{self.en}/{self.image}-moved"})
        page = tool_state(f"{self.en}/{self.name}-page")
        self.expect(1, "-deleted is no longer among.*\n.*-moved is at", self.fr, "-yes")
        self.assert_assets("", "-new")
        self.assertEqual(rest("GET", f"{self.french_assets}/{self.name}")["title"], "Edited")
        self.assertEqual(tool_state(f"{self.en}/{self.name}-page"), page)
        self.expect(0, "1 item returned", f"{self.en}/{self.image}-deleted", "-yes")
        self.assert_assets("", "-new", "-deleted")

    def test_other_name(self) -> None:
        rest("DELETE", self.french_assets)
        self.expect(0, f"returned to {self.fr}/old\n", self.french_assets, "-as", "old", "-yes")
        request("GET", f"{self.en}/{self.image}/@@download", accept="*/*")
        self.assertEqual(rest("GET", f"{self.fr}/old/@search?id={self.name}")["items_total"], 1)
        rest("PATCH", f"{self.fr}/old", {"id": self.french_assets.rpartition("/")[2]})

    def test_all_languages(self) -> None:
        with script("Languages") as app:
            app.Languages.manage_delObjects(["en", "fr"])
        self.expect(0, "(?s)returned.*returned", "-tid", last_tid(), "-yes")
        self.assert_assets("")
        for change in add_image, lambda path: rest("PATCH", path, {"title": "Edited"}):
            rest("DELETE", self.fr)
            change(f"{self.en}/{self.image}-new")
            rest("DELETE", self.en)
            self.refused("then deleted again\n.*later deletion first", self.fr)
            self.expect(0, "(?s)returned.*returned", self.en, self.fr, "-yes")
            self.assert_assets("", "-new")
