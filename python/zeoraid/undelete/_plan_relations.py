"""Plans the steps for intids and relations, and for the live items that a deletion has changed through them.

When a relation breaks, Plone treats its source as edited: it sets the date, saves a version, indexes
it, and copies its language-independent fields, without that relation, to its translations.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from Acquisition import aq_base

from ._history import Deletion
from ._journal import TRANSLATIONS, UID, Ref, Step, reference
from ._records import Records
from ._relations import LINK, Relations, addresses, ends_of, held, intid_in, source_of
from ._tree import Path, Tree, attribute, dump, optional, split

STAMPS = {"modification_date", "version_id", "location_id", "__provides__"}  # a saved version changes the last three
CHECKOUT = "iterate-working-copy"  # the relation from an item to its working copy
LATER = 1000  # the items, modified after the deletion, that are examined


def changed_attributes(old: Any, new: Any) -> set[str]:
    """Compare two states of an object that belong to different connections."""
    a, b = old.__getstate__(), new.__getstate__()
    try:
        return {name for name in {*a, *b} if dump(a.get(name)) != dump(b.get(name))}
    except (ValueError, RecursionError):  # a cycle
        return {*a, *b}


class RelationPlan:
    """members has the old paths of the deleted items, and shared those that stayed live at another path."""

    def __init__(self, deletion: Deletion, before: Tree, after: Tree, records: Records, members: dict[bytes, Path], shared: set[bytes]) -> None:
        self.deletion, self.before, self.after, self.records = deletion, before, after, records
        self.members, self.shared, self.losses = members, shared, records.losses
        self.live = Relations()
        self.intids, self.catalog = before.state_of(self.live.intids), before.state_of(self.live.catalog)
        self.old_ids: dict[int, bytes] = {}  # of the members
        self.sources: set[bytes] = set()  # the other items that had a relation to a member
        self.broken: set[tuple[str, str]] = set()  # the name and the recorded path of each of their relations
        self.keep: list[bytes] = []  # the restored relations that only the catalog had

    def reference(self, oid: bytes) -> Ref:
        self.before.connection.cacheGC()
        return reference(self.before.get(oid))

    def item(self, intid: int | None) -> Any:
        """Return the old state of the item that had an intid, if that is in this database."""
        key = self.intids.refs.get(intid) if intid is not None else None
        obj = key.object if getattr(key, "dbname", None) in (None, self.before.connection.db().database_name) and key is not None else None
        return self.before.get(obj._p_oid) if obj is not None else None

    def content(self, intid: int | None) -> Ref | None:
        """Return the reference for an intid, unless its object is a comment or otherwise outside the tree."""
        item, path = self.item(intid), self.path(intid)
        return reference(item) if item is not None and path and self.before.holds(split(path), item._p_oid) else None

    def path(self, intid: int | None) -> str | None:
        return getattr(self.intids.refs.get(intid), "path", None) if intid is not None else None

    def describe(self, name: str, source_id: int | None, target_id: int | None) -> str:
        return f"the relation {name} from {self.path(source_id)} to {self.path(target_id)}"

    def steps(self, containers: list[Ref], written: list[bytes]) -> Iterator[Step]:
        if self.intids is not None:
            yield from self.numbers(containers[0])
        for intid, oid in self.old_ids.items() if self.catalog is not None else ():
            yield from self.outgoing(intid, oid)
            yield from self.incoming(intid, oid)
            self.before.connection.cacheGC()
        groups = {attribute(self.before.get(oid), TRANSLATIONS) for oid in self.sources} - {None}
        folders = [oid for oid, _ in containers]
        for oid in dict.fromkeys([*folders, *written]):
            old, new = self.before.get(oid), self.after.get(oid)
            if old is None or new is None or (oid in self.members and oid not in self.shared):
                continue
            if oid in self.sources or oid in self.shared or attribute(old, TRANSLATIONS) in groups:
                yield from self.side_effects(old, new, oid in folders)
            elif oid in folders:
                yield from self.stamps(old, new, versions=False)
            self.before.connection.cacheGC()
            self.after.connection.cacheGC()

    def was_unregistered(self, item: Any) -> bool:
        """Report whether the events of the deletion have removed a member's intid."""
        after = self.after.state_of(self.live.intids)
        intid = intid_in(self.intids, item) if self.intids is not None else None
        return intid is not None and after is not None and intid not in after.refs

    def numbers(self, container: Ref) -> Iterator[Step]:
        for oid in self.members:
            item = self.before.get(oid)
            intid = intid_in(self.intids, item)
            if intid is not None:
                self.old_ids[intid] = oid
            elif attribute(item, UID) is None:
                continue
            yield "number", reference(item), intid, self.path(intid)
            if oid not in self.shared:
                left = intid_in(self.live.intids, self.deletion.database.live.get(oid))
                if left is not None or (intid is not None and self.live.tokens(from_id=intid)):
                    yield "clean", container, oid, intid
            self.before.connection.cacheGC()
            self.deletion.database.live.cacheGC()

    def cataloged(self, **query: int) -> Iterator[tuple[int, Any]]:
        """Yield the intid and the old state of each relation that matched."""
        for token in list(self.catalog.findRelationTokens(query)):
            if token in self.intids.refs:
                yield token, self.intids.refs[token].object

    def outgoing(self, source_id: int, oid: bytes) -> Iterator[Step]:
        item = self.before.get(oid)
        source, shared = reference(item), oid in self.shared
        for token, old in self.cataloged(from_id=source_id):
            name, target = old.from_attribute, self.content(old.to_id)
            in_field = any(other is old for other in held(item, name))
            if not shared and self.records.in_use(old._p_oid):
                self.losses.append(f"{self.describe(name, source_id, old.to_id)} belongs to another item now")
                continue
            label = self.describe(name, source_id, old.to_id)
            if name == LINK and old.to_id is not None:
                dates = [] if shared else [attribute(item, "modification_date")]
                yield "link", source, target, old.to_id, dates, self.linked(source_id) if shared else None, label
            elif in_field:
                yield "relate", source, name, old._p_oid, token, "field", target, old.to_id, label
            elif name != LINK and not shared:
                self.records.restore([old._p_oid])
                self.keep.append(old._p_oid)
                yield "relate", source, name, old._p_oid, token, "", target, old.to_id, label

    def baseline(self, oid: bytes) -> str | None:
        """Return the path of the item from which a working copy was checked out."""
        found = (entry for intid in self.old_ids if self.old_ids[intid] == oid for entry in self.cataloged(to_id=intid))
        return next((self.path(source_of(self.catalog, token)) for token, old in found if old.from_attribute == CHECKOUT), "another item")

    def linked(self, source_id: int) -> list[int]:
        ends = (ends_of(self.catalog, token) for token in self.catalog.findRelationTokens({"from_id": source_id}))
        return [target_id for name, _, target_id in ends if name == LINK]

    def incoming(self, target_id: int, oid: bytes) -> Iterator[Step]:
        target = self.reference(oid)
        for token, old in self.cataloged(to_id=target_id):
            name, source_id = old.from_attribute, source_of(self.catalog, token)
            if source_id in self.old_ids or (item := self.item(source_id)) is None:
                continue
            source, label = reference(item), self.describe(name, source_id, target_id)
            self.sources.add(item._p_oid)
            if name != LINK:
                if (new := self.after.get(old._p_oid)) is not None and attribute(new, "_broken_to_path"):
                    self.broken.add((name, new._broken_to_path))
                kept = "field" if any(other is old for other in held(item, name)) else "catalog"
                yield "relate", source, name, old._p_oid, token, kept, target, target_id, label
                continue
            new = self.after.get(item._p_oid)
            dates = [attribute(state, "modification_date") for state in (item, new)] if self.is_side_effect(item, new) else []
            yield "link", source, target, target_id, dates, self.linked(source_id), label
        # Items that have returned earlier, and their copies, still have the old intid.
        for token in self.live.tokens(to_id=target_id) if target_id not in self.live.intids.refs else ():
            name, source_id, _ = ends_of(self.live.catalog, token)
            if token in self.live.intids.refs and self.live.resolve(source_id) is not None:
                source, relation = reference(self.live.intids.refs[source_id].object), self.live.intids.refs[token].object
                yield "relate", source, name, relation._p_oid, token, "catalog", target, target_id, None

    def later_work(self, catalog: Any, container: Ref) -> Iterator[Step]:
        """Handle the items that were saved while the members were deleted. They can link to one, or be copies of a source."""
        states = map(self.after.get, (container[0], *self.sources))
        dates = [date for new in states if new is not None and (date := attribute(new, "modification_date"))]
        if not dates or self.catalog is None or catalog is None or "modified" not in catalog.indexes():
            return
        names = {name for oid, path in self.members.items() for name in (path[-1], self.reference(oid)[1]) if name}
        groups = {attribute(self.before.get(oid), TRANSLATIONS): oid for oid in self.sources}
        query = {"modified": {"query": max(dates), "range": "min"}, "sort_on": "modified", "sort_limit": LATER}
        for brain in catalog.unrestrictedSearchResults(**query)[:LATER]:
            obj = catalog.unrestrictedTraverse(brain.getPath(), None)
            item = aq_base(obj)
            if not hasattr(item, "_p_jar") or item._p_jar is not self.deletion.database.live or attribute(item, UID) is None:
                continue
            is_new, parts = self.before.get(item._p_oid) is None, (part for address in addresses(obj) for part in address.split("/"))
            if item._p_serial > self.deletion.tid and any(part in names or part[:32] in names for part in parts):
                yield "relink", reference(item)
            if is_new and (group := attribute(item, TRANSLATIONS)) and group in groups:
                yield "compare", reference(item), self.reference(groups[group])
            if is_new and (original := self.original(item)):
                self.losses.append(f"{brain.getPath()} was copied from {original} while that had broken relations, and lacks them")
            item._p_jar.cacheGC()

    def original(self, item: Any) -> str | None:
        """Return the source of which a new item is a copy, as far as its check-out or a broken relation shows that."""
        intid = intid_in(self.live.intids, item)
        for token in self.live.tokens(to_id=intid) if intid is not None else ():
            name, origin, _ = ends_of(self.live.catalog, token)
            if name == CHECKOUT and getattr(self.item(origin), "_p_oid", None) in self.sources:
                return self.path(origin)
        broken = {(name, attribute(relation, "_broken_to_path")) for name in list(vars(item)) for relation in held(item, name)}
        return "another item" if broken & self.broken else None

    def is_side_effect(self, old: Any, new: Any) -> bool:
        """Report whether the deleting transaction has changed no more of an item than a broken relation does."""
        return new is not None and all(held(old, name) or not attribute(new, name) for name in changed_attributes(old, new) - STAMPS)

    def side_effects(self, old: Any, new: Any, is_container: bool) -> Iterator[Step]:
        source_id = intid_in(self.intids, old) if self.intids is not None else None
        for name in sorted(changed_attributes(old, new) - STAMPS) if source_id is not None else ():
            targets, left = [relation.to_id for relation in held(old, name)], [relation.to_id for relation in held(new, name)]
            kept = {relation._p_oid for relation in held(new, name)}
            for number, relation in enumerate(held(old, name)):
                if relation._p_oid not in kept and relation.to_id not in left and (target := self.content(relation.to_id)):
                    following = None if attribute(old, name) is relation else targets[number + 1 :]
                    label = self.describe(name, source_id, relation.to_id)
                    yield "refill", reference(old), name, target, following, left, attribute(new, "modification_date"), label
        harmless = self.is_side_effect(old, new)
        if harmless or is_container:
            yield from self.stamps(old, new, versions=harmless)
        elif old._p_oid not in self.shared and self.after.holds(split(self.path(source_id) or ""), old._p_oid):
            self.sources.add(old._p_oid)
            self.losses.append(f"{self.path(source_id)} keeps the other changes that the deleting transaction made to it")

    def stamps(self, old: Any, new: Any, versions: bool) -> Iterator[Step]:
        dates = tuple(attribute(state, "modification_date") for state in (old, new))
        numbers = tuple(attribute(state, "version_id") for state in (old, new))
        if None not in dates and dates[0] != dates[1]:
            marker = optional("Products.CMFEditions.interfaces", "IVersioned")
            saved = (*numbers, marker.providedBy(old)) if versions and numbers[0] != numbers[1] else None
            yield "revert", reference(old), self.deletion.tid, dates, saved
