"""Tests the check that keeps a return from harming live content."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest import mock

from fixtures import (
    Case,
    add,
    link,
    rest,
    script,
    tool_state,
)


class Guarded(Case):
    """Puts faults into the command, which only the guard can stop."""

    # Without rule B17: A mistake about what belongs to the deleted item is committed, and the command reports success.
    def test_every_kind_of_loss_is_refused(self) -> None:
        from BTrees.OOBTree import OOBTree

        target = add(f"{self.top}/target")
        add(f"{self.top}/source", relatedItems=[target["UID"]])
        add(f"{self.top}/linking", text=link(target))
        add(f"{self.top}/folder", "Folder")
        add(f"{self.top}/folder/page")
        add(self.news)
        rest("DELETE", self.news)
        relation = f"relatedItems from {self.top}/source to {self.top}/target"
        faults: list[tuple[str, Callable[[Any], object]]] = [
            (f"remove {self.top}/target\n", lambda site: site.container._delOb("target")),
            (f"remove {self.top}/folder/page\n", lambda site: setattr(site.container.folder, "_tree", OOBTree())),
            ("remove /index_html\n", lambda site: site.container.getPhysicalRoot()._delObject("index_html")),
            (f"entry of {self.top}/target in", lambda site: site.container.target.unindexObject()),
            (f"entry of {self.top}/target in", lambda site: site.catalog.Indexes["UID"]._index.pop(target["UID"])),
            ("entry of .*, and more", lambda site: site.catalog._catalog.clear()),
            (f"intid of {self.top}/target", lambda site: site.relations.intids.unregister(site.container.target)),
            (relation, lambda site: site.relations.catalog.unindex(site.container.source.relatedItems[0])),
            (relation, lambda site: site.container.source.relatedItems[0].broken("")),
            ("isReferencing from", lambda site: site.relations.forget(site.relations.intids.getId(site.container.linking))),
        ]
        for number, (pattern, action) in enumerate(faults):
            with self.subTest(number), self.fault(action):
                self.refused(pattern, self.news)
        with self.fault(faults[0][1]):
            self.expect(3, "would remove", self.news)
        self.expect(0, "1 item returned", self.news, "-yes")

    def test_cost_does_not_grow_with_the_site(self) -> None:
        from zeoraid.undelete._guard import Snapshot

        def loads() -> int:
            with mock.patch.object(Snapshot, "setstate", autospec=True, side_effect=Snapshot.setstate) as load:
                self.expect(0, "would return", self.news)
            return int(load.call_count)

        add(self.news)
        rest("DELETE", self.news)
        small, names = loads(), [f"/elsewhere/{n}" for n in range(30_000)]
        with script() as app:  # these fill more than 1,000 buckets
            catalog = app.Plone.portal_catalog._catalog
            added = {rid: name for rid, name in zip(range(-(2**31), 0, 70_000), names) if rid not in catalog.paths}
            catalog.paths.update(added)
            catalog.uids.update({name: rid for rid, name in added.items()})
        large = loads()
        with script() as app:
            catalog = app.Plone.portal_catalog._catalog
            for rid, name in added.items():
                del catalog.paths[rid], catalog.uids[name]
        self.assertLess(large, small + 100)

    def test_relation_that_a_live_item_has_taken_over(self) -> None:
        from zope.lifecycleevent import modified

        target = add(f"{self.top}/target")
        add(self.news, relatedItems=[target["UID"]])
        add(f"{self.top}/heir")
        with script() as app:
            top = app.unrestrictedTraverse(self.top)
            top.heir.relatedItems = top.news.relatedItems
            top.manage_delObjects(["news"])
            modified(top.heir)
        heir = tool_state(f"{self.top}/heir")
        with mock.patch("zeoraid.undelete._restore.Attempt.is_adopted", return_value=False):
            self.refused(f"would remove the relation relatedItems from {self.top}/heir", self.news)
        self.expect(1, "belongs to another item now", self.news, "-yes")
        self.assertEqual(tool_state(f"{self.top}/heir"), heir)

    def test_folder_whose_contents_a_migration_has_taken_over(self) -> None:
        self.small_folder()
        add(f"{self.top}/heir", "Folder")
        with script() as app:
            top = app.unrestrictedTraverse(self.top)
            for name in "_tree", "_count", "_mt_index", "__annotations__":
                setattr(top.heir, name, getattr(top.news, name))
            top.manage_delObjects(["news"])
            top.heir.page.indexObject()
        self.refused(f"{self.news}/page would have the UID of {self.top}/heir/page", self.news)
