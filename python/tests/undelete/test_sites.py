"""Tests whole sites and mounted databases."""

from __future__ import annotations

import gc
import weakref

from fixtures import (
    Case,
    add,
    link,
    rest,
    script,
    state,
)
from Products.PlonePAS.utils import CleanupTemp
from zeoraid.undelete._run import own_request
from zope.component.hooks import site as current_site


class Mounted(Case):
    def test_mounted_database(self) -> None:
        from Products.ZODBMountPoint.MountedObject import (
            MountedObject,
            manage_addMounts,
        )

        with script() as app:
            manage_addMounts(app, ["/mounted"])
            app.Plone._setOb("mounted", MountedObject("/Plone/mounted"))
        with script() as app:
            for folder in app.mounted, app.Plone.mounted:
                folder.manage_addFolder("item")
        with script() as app:
            for folder in app.mounted, app.Plone.mounted:
                folder.manage_delObjects(["item"])
        self.assertEqual([entry["path"] for entry in self.listed()], ["/Plone/mounted/item", "/mounted/item"])
        self.expect(0, "1 item returned", "/mounted/item", "-yes")
        self.refused("in another database than its Plone site", "/Plone/mounted/item")
        with script() as app:
            self.assertEqual(app.mounted.objectIds(), ["item"])
            app.Plone._delObject("mounted", suppress_events=True)


class TwoSites(Case):
    def test_one_command_for_two_sites(self) -> None:
        from Products.CMFPlone.factory import addPloneSite

        with script() as app, current_site(None):
            addPloneSite(app, "Second", extension_ids=["plone.app.contenttypes:default", "plone.restapi:default"])
        add("/Second/top", "Folder")
        for top in self.top, "/Second/top":
            add(f"{top}/news", "Folder")
            page = add(f"{top}/news/page")
            add(f"{top}/news/link", "Link", remoteUrl=f"${{portal_url}}/resolveuid/{page['UID']}")
            add(f"{top}/outside", text=link(page))
        search = "/Second/top/@search?portal_type=Link&metadata_fields=getRemoteUrl"
        before = rest("GET", search)
        for top in self.top, "/Second/top":
            rest("DELETE", f"{top}/news")
        self.refused("its container /Second/top/news was deleted", "/Second/top/news/page")
        self.expect(0, "returned to /Second/top/news", self.news, "/Second/top/news", "-yes")
        self.assertEqual(rest("GET", search), before)


class WholeSite(Case):
    def test_site_is_as_it_was(self) -> None:
        self.full_folder()
        before = state(self.top)
        with script() as app, current_site(None):
            app.manage_delObjects(["Plone"])
        self.refused("only to its own path", "/Plone", "-as", "other")
        self.expect(0, "returned to /Plone\n$", "/Plone", "-yes")
        self.assert_state(before)


class Requests(Case):
    def test_finalizers_are_not_left_to_the_cycle_collector(self) -> None:
        """It can run in ZEO's networking thread, where PlonePAS's finalizer would wait for its own load."""
        gc.disable()
        self.addCleanup(gc.enable)
        with script() as outer:
            with own_request(outer) as app:
                app.REQUEST._hold(CleanupTemp(app.Plone.portal_groupdata))  # as that tool does for a group without properties
                held = [weakref.ref(finalizer) for finalizer in app.REQUEST._held]
            self.assertEqual([ref() for ref in held if ref()], [])
