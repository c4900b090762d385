"""Reads from the past what a site kept about an item outside of it, and lists the steps that restore that.

No events are sent. Their subscribers would treat the content as new: they set dates, start
workflows, save versions and run content rules. Each part does nothing if its package or its tool
is absent, as in a Zope without Plone.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from Acquisition import aq_base

from ._access import Access
from ._history import Deletion
from ._indexing import rival, uid_of
from ._journal import TRANSLATIONS, UID, Ref, Step, reference
from ._order import preceding
from ._plan_relations import RelationPlan
from ._records import Records
from ._site import ACTIVITIES, catalogs, wrapped
from ._text import Refused
from ._tree import (
    Path,
    Tree,
    attribute,
    join,
    missing_class,
    optional,
    split,
    utility,
    walk,
)
from ._versions import history_roots

COMMENTS = "plone.app.discussion:conversation"


def comments(item: Any) -> Any:
    return attribute(item, "__annotations__", {}).get(COMMENTS, ())


def is_content(item: Any) -> bool:
    return attribute(item, UID) is not None and hasattr(item, "indexObject")


def entries_within(catalog: Any, top: str) -> Iterator[Path]:
    uids = catalog._catalog.uids
    return map(split, chain([top] if top in uids else [], uids.keys(top + "/", top + "0", excludemax=True)))


def in_order(steps: list[Step]) -> list[Step]:
    """Sort steps by kind. Old intids precede new ones, and dates are taken back from the newest."""
    ranks = {kind: rank for rank, kind in enumerate(ACTIVITIES)}

    def key(step: Step) -> tuple[int, int]:
        if step[0] == "revert":
            return ranks[step[0]], -int.from_bytes(step[2], "big")
        return ranks[step[0]], step[0] == "number" and step[2] is None

    return sorted(steps, key=key)


@dataclass
class Members:
    """The contents of a deleted item, by their old paths."""

    kept: dict[Path, bytes] = field(default_factory=dict)  # those that return, or that are live in shared contents
    shared: set[bytes] = field(default_factory=set)  # those that the deletion left at another path
    gone: dict[Path, bytes] = field(default_factory=dict)  # those of them that have left the shared contents since
    sharers: list[Path] = field(default_factory=list)  # the live containers with such contents
    left_out: list[tuple[bytes, str]] = field(default_factory=list)  # the container and the name of each that stays out
    aliases: list[Path] = field(default_factory=list)  # the item's other paths after its return


class Plan:
    """The return of one item to path, in container."""

    def __init__(self, deletion: Deletion, before: Tree, after: Tree, records: Records, container: Any, path: Path, members: Members) -> None:
        self.deletion, self.before, self.records = deletion, before, records
        self.after, self.container, self.path, self.members = after, container, path, members
        self.live, self.losses = deletion.database.live, records.losses
        self.catalog = getattr(container, "portal_catalog", None)
        self.broken: set[bytes] = set()  # the members that return without any steps
        self.withdrawn: list[str] = []
        self.warnings: list[str] = []
        everything = {**members.kept, **members.gone}
        self.relations = RelationPlan(deletion, before, after, records, {oid: path for path, oid in everything.items()}, members.shared)
        self.refs = {oid: self.relations.reference(oid) for oid in everything.values()}

    def new_path(self, old_path: Path) -> Path:
        return (*self.path, *old_path[len(self.deletion.path) :])

    def returning(self) -> Iterator[tuple[Path, Any]]:
        """Yield the old path and the old state of each member that has no path now."""
        for path, oid in self.members.kept.items():
            if oid not in self.members.shared:
                yield path, self.before.get(oid)
                self.before.connection.cacheGC()

    def member(self, old_path: Path) -> Any:
        """Return a member whose records are restored, as if it were attached under its old name."""
        return wrapped(self.live.get(self.deletion.oid).__of__(self.container), old_path[len(self.deletion.path) :])

    def check(self) -> None:
        """Refuse a return that would damage the site."""
        intids = self.relations.live.intids
        if intids is not None and aq_base(intids)._p_jar is not self.live:
            raise Refused(
                "the item was in another database than its Plone site, so their histories cannot be matched",
                'use "zeoraid export" with -storage, and import the file',
            )
        for path, item in self.returning():
            if cause := missing_class(item):
                if self.relations.was_unregistered(item):  # so the site has the class
                    raise Refused(f"{cause}, which {join(path)} has", "run the command with the Python and the add-ons of the site")
                self.losses.append(f"{join(path)} is not indexed, because {cause}")
                self.broken.add(item._p_oid)
            elif self.catalog is not None and (other := rival(self.catalog, attribute(item, UID), ())):
                raise Refused(
                    f"{other} has the UID of {join(path)}, so it is probably an imported copy",
                    "links could then lead to either; save what has changed in the copy, and delete it first",
                )

    def restore_versions(self, path: Path, oid: bytes) -> None:
        roots = history_roots(self.before, getattr(self.container, "portal_historiesstorage", None), oid)
        if not roots:
            return
        # An imported copy shares the history. Once the copy is deleted, its versions are purged too.
        used = self.records.changed_since(roots[0])
        history = self.deletion.database.now().get(roots[0]) if oid in self.members.shared else None
        if history is not None and (used or history.getLength(False)):  # a live item keeps the versions that it has
            if history.getLength(False) < history.getLength(True):
                self.losses.append(f"the version history of {join(path)} has been used since, and keeps that state")
            return
        if used and (not self.records.has_same_origin(roots[0]) or self.live.get(roots[0]).getLength(False)):
            self.losses.append(f"the version history of {join(path)} has been used since, and keeps that state")
        else:
            self.records.restore(roots, overwrite=used)

    def steps(self, written: list[bytes]) -> Iterator[Step]:
        """Yield the steps, once the records are restored. written has the items that the deletion changed."""
        container = reference(aq_base(self.container))
        old = self.before.get(container[0])
        place = preceding(self.deletion, self.before, old, self.container)
        access = self.review_access()
        attach = "attach", container, place, self.members.left_out
        yield (*attach, access.revoked) if access.revoked else attach  # an earlier version can resume the shorter step
        now = self.deletion.database.now()
        containers = list(dict.fromkeys([container, *(reference(now.chain(alias[:-1])[-1]) for alias in self.members.aliases)]))
        for folder in containers:
            if (old := self.before.get(folder[0])) is not None and attribute(old, "default_page") == self.deletion.path[-1]:
                yield "choose", folder, attribute(self.after.get(folder[0]), "layout")
        yield from self.relations.steps(containers, written)
        yield from self.relations.later_work(self.catalog, container)
        for catalog in catalogs(self.container):
            yield from self.entries(catalog)
        yield from self.redirects()
        yield from self.review()

    def entries(self, catalog: Any) -> Iterator[Step]:
        """Yield the steps for the members, and their comments and other parts, that belong into a catalog."""
        old, kept = self.before.state_of(catalog), self.members.kept
        main = aq_base(catalog) is aq_base(self.catalog)
        if old is None and not main:  # it is newer than the deletion, or in another database
            self.losses.append(f"the catalog {join(catalog.getPhysicalPath())} is not updated")
            return
        found: dict[tuple[Ref, Path], None] = {}
        for path, oid in kept.items() if main else ():
            # Content belongs there even if an earlier deletion had removed its entry.
            if is_content(item := self.before.get(oid)) or (old is None and hasattr(item, "indexObject")):
                found[self.refs[oid], ()] = None
            for number in comments(item) if old is None else ():
                found[self.refs[oid], ("++conversation++default", str(number))] = None
            self.before.connection.cacheGC()
        for path in entries_within(old, join(self.deletion.path)) if old is not None else ():
            length = next(length for length in range(len(path), 0, -1) if path[:length] in kept)
            found[self.refs[kept[path[:length]]], path[length:]] = None
        # Plone has unindexed shared contents at all of their paths, and some may be new.
        now = self.deletion.database.now()
        for sharer in self.members.sharers if main else ():
            found.update({(reference(item), ()): None for path, item in walk(sharer, now.chain(sharer)[-1]) if path != sharer and is_content(item)})
        found.update({(self.refs[oid], ()): None for oid in self.members.gone.values() if main})
        for item, names in found:
            yield ("index", item, names) if main else ("enter", item, names, catalog.getPhysicalPath())

    def redirects(self) -> Iterator[Step]:
        storage = utility("plone.app.redirector.interfaces", "IRedirectionStorage")
        if (old := self.before.state_of(storage)) is None:
            return
        # If the container has moved since, its contents are found under its earlier paths too.
        earlier = set(storage.redirects(join(self.path[:-1]))) - set(old.redirects(join(self.deletion.path[:-1])))
        moves = [(source, storage.get_full(source)[1]) for source in sorted(earlier) if not storage.get_full(source)[2]]
        tops = [(self.deletion.path, self.path), *((alias, alias) for alias in self.members.aliases)]
        for path, oid in self.members.kept.items():
            below = path[len(self.deletion.path) :]
            for old_top, top in tops:
                for source in old.redirects(join((*old_top, *below))):
                    yield ("redirect", self.refs[oid], source, join((*top, *below)), *old.get_full(source)[1:])
            for source, date in moves:
                if not storage.has_path(address := join((*split(source), self.deletion.path[-1], *below))):
                    yield "redirect", self.refs[oid], address, join(self.new_path(path)), date, False

    def review(self) -> Iterator[Step]:
        """List what needs an editor's decision, and yield the steps for content rules."""
        working_copy = optional("plone.app.iterate.interfaces", "IWorkingCopy")
        catalog = optional("Products.ZCatalog.ZCatalog", "ZCatalog")
        rules = utility("plone.contentrules.engine.interfaces", "IRuleStorage")
        for path, oid in self.members.kept.items():
            obj, name = self.live.get(oid), join(self.new_path(path))
            if working_copy and working_copy.providedBy(obj):
                self.losses.append(f"{name} is a working copy of {self.relations.baseline(oid)}, whose check-out the deletion has canceled")
            if catalog and isinstance(obj, catalog) and self.path != self.deletion.path:
                self.losses.append(f"the catalog {name} holds the old paths; rebuild it")
            if oid in self.members.shared:
                self.review_shared(path, obj)
            else:
                yield from self.review_language(name, obj)
            for rule in attribute(obj, "__annotations__", {}).get("plone.contentrules.localassignments", ()) if rules is not None else ():
                yield "assign", self.refs[oid], rule
            self.live.cacheGC()

    def review_access(self) -> Access:
        """List the access that returns with the members, and the roles that they lose."""
        access = Access(self.deletion, self.before, self.container)
        for path, oid in self.members.kept.items():
            if oid not in self.members.shared and (self.catalog is None or is_content(self.live.get(oid))):  # not the tools of a site
                access.add(self.new_path(path), self.member(path))
            self.live.cacheGC()
        self.losses += access.losses
        self.withdrawn += access.lines(withdrawn=True)
        self.warnings += access.lines(withdrawn=False)
        return access

    def review_shared(self, path: Path, obj: Any) -> None:
        name, uid = join(self.new_path(path)), attribute(obj, UID)
        if len(comments(obj)) < len(comments(self.before.get(obj._p_oid))):
            self.losses.append(f"the comments on {name} were deleted at all of its paths")
        if self.catalog is not None and uid_of(self.member(path)) == uid and (other := rival(self.catalog, uid, ())):
            raise Refused(f"{name} would have the UID of {other}", "links could then lead to either; use the live item")

    def review_language(self, name: str, obj: Any) -> Iterator[Step]:
        language, group = attribute(obj, "language"), attribute(obj, TRANSLATIONS)
        if self.catalog is None or "TranslationGroup" not in self.catalog.indexes() or not group:
            return
        folder = aq_base(self.container)
        if attribute(folder, "language") != attribute(self.before.get(folder._p_oid), "language"):
            self.losses.append(f"{name} keeps its language, although its folder has another one now")
        for brain in self.catalog.unrestrictedSearchResults(TranslationGroup=group) if language else ():
            other = self.container.unrestrictedTraverse(brain.getPath(), None)
            if other is None or aq_base(other) is obj or attribute(aq_base(other), TRANSLATIONS) != group:
                continue
            if attribute(aq_base(other), "language") == language:
                self.losses.append(f"{name} is no longer the only translation into its language")
            elif other._p_serial > self.deletion.tid:
                yield "compare", self.refs[obj._p_oid], reference(aq_base(other))
