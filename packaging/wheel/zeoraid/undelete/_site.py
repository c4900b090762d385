"""Restores what a site keeps about an item outside of it: in catalogs, and in Plone's tools.

Each part does nothing if its package or its tool is absent, as in a Zope without Plone.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

import transaction
from Acquisition import aq_base, aq_chain, aq_inner
from persistent import Persistent
from ZODB._compat import PersistentPickler
from ZODB.serialize import referencesf
from zope.component import queryUtility

from ._history import Deletion
from ._records import Records
from ._text import Refused
from ._tree import Path, Tree, attribute, child, children, join, optional, split, walk

UID = "_plone.uuid"
COMMENTS = "plone.app.discussion:conversation"
LINK = "isReferencing"  # the name of the relations that Plone derives from links in text


def utility(module: str, interface: str) -> Any:
    found = optional(module, interface)
    return queryUtility(found) if found else None


def catalogs(container: Any) -> Iterator[Any]:
    """Yield the catalogs that the contents of a container can acquire."""
    kind = optional("Products.ZCatalog.ZCatalog", "ZCatalog")
    for parent in aq_chain(aq_inner(container)) if kind else ():
        base = aq_base(parent)
        if not hasattr(base, "_p_oid"):  # the request
            continue
        types = attribute(base, "_mt_index")
        if types is None:
            items = list(children(base))
        else:  # a large folder has few types, so look at one item of each
            groups = [names for names in types.values() if names and may_be(child(base, names.minKey()), kind)]
            items = [(name, child(base, name)) for names in groups for name in names]
        for name, item in items:
            if may_be(item, kind) and isinstance(aq_base(found := parent._getOb(name)), kind):
                yield found


def may_be(item: Any, kind: type) -> bool:
    return issubclass(type(item), kind) or hasattr(type(item), "_isMountedObject")


def source_of(relations: Any, token: int) -> int:
    """Return the intid of the item from which a catalog has a relation, or 0."""
    return next(iter(relations.getValueTokens("from_id", token) or ()), 0)


def ends_of(relations: Any, token: int) -> tuple[Any, ...]:
    """Return the name, the source and the target with which a catalog has a relation."""
    return tuple(next(iter(relations.getValueTokens(name, token) or ()), None) for name in ("from_attribute", "from_id", "to_id"))


def relates(relations: Any, source_id: int, name: str, target_id: int) -> bool:
    tokens = relations.findRelationTokens({"from_id": source_id})
    return any(ends_of(relations, token) == (name, source_id, target_id) for token in tokens)


def links(source: Any) -> dict[int, Any]:
    """Return a new relation for each link in an item's text, by the intid of its target."""
    adapter = optional("plone.app.linkintegrity.interfaces", "IRetriever")
    if adapter is None or (retriever := adapter(source, None)) is None:
        return {}
    resolve = optional("plone.app.linkintegrity.handlers", "getObjectsFromLinks")
    return {relation.to_id: relation for relation in resolve(source, retriever.retrieveLinks())}


def count_comments(item: Any) -> int:
    return len(attribute(item, "__annotations__", {}).get(COMMENTS, ()))


def dump(value: Any) -> bytes:
    """Return a pickle that is the same for equal values in different connections."""
    out = io.BytesIO()
    pickler = PersistentPickler(lambda obj: obj._p_oid if issubclass(type(obj), Persistent) else None, out, 3)
    pickler.fast = True  # otherwise the result depends on which equal values are identical
    pickler.dump(value)
    return out.getvalue()


def changed_attributes(old: Any, new: Any) -> set[str]:
    """Compare two states of an object that belong to different connections."""
    a, b = old.__getstate__(), new.__getstate__()
    try:
        return {name for name in {*a, *b} if dump(a.get(name)) != dump(b.get(name))}
    except (ValueError, RecursionError):  # a cycle
        return {*a, *b}


@dataclass
class Shared:
    """The contents that have several paths, because containers share them."""

    items: set[bytes] = field(default_factory=set)  # the members that stayed live at another path
    paths: set[Path] = field(default_factory=set)  # where such contents are after the return


class Site:
    """The surroundings of one returning item. members has the oids of its contents, by their old paths."""

    def __init__(
        self,
        deletion: Deletion,
        before: Tree,
        after: Tree,
        records: Records,
        container: Any,
        path: Path,
        members: dict[Path, bytes],
        shared: Shared,
    ) -> None:
        self.deletion, self.before, self.after, self.records = deletion, before, after, records
        self.container, self.path, self.members, self.shared = container, path, members, shared
        self.live, self.losses = deletion.database.live, records.losses
        self.catalog = self.tool("portal_catalog")
        self.intids = utility("zope.intid.interfaces", "IIntIds")
        self.relations = utility("zc.relation.interfaces", "ICatalog")
        self.old_ids: dict[int, Path] = {}  # the intids that the members had
        self.new_ids: dict[int, int] = {}  # and what they are now

    def tool(self, name: str) -> Any:
        return getattr(self.container, name, None)

    def old(self, obj: Any) -> Any:
        """Return the state of a live object before the deletion, or None if that is unknown."""
        if obj is None or getattr(aq_base(obj), "_p_jar", None) is not self.live:
            return None
        return self.before.get(aq_base(obj)._p_oid)

    def new_path(self, old_path: Path) -> Path:
        return (*self.path, *old_path[len(self.deletion.path) :])

    def member(self, old_path: Path) -> Any:
        obj = self.container
        for name in self.new_path(old_path)[len(self.path) - 1 :]:
            obj = obj._getOb(name)
        return obj

    def check(self) -> None:
        """Refuse a return that would damage the site."""
        if self.intids is not None and aq_base(self.intids)._p_jar is not self.live:
            raise Refused(
                "the item was in another database than its Plone site, so their histories cannot be matched",
                'use "zeoraid export" with -storage, and import the file',
            )
        if self.catalog is None or "UID" not in self.catalog.indexes():
            return
        for path, oid in self.members.items():
            uid = None if oid in self.shared.items else attribute(self.before.get(oid), UID)
            for brain in self.catalog.unrestrictedSearchResults(UID=uid) if uid else ():
                other = self.container.unrestrictedTraverse(brain.getPath(), None)
                if other is not None and getattr(aq_base(other), UID, None) == uid:
                    raise Refused(
                        f"{brain.getPath()} has the UID of {join(path)}, so it is probably an imported copy",
                        "links could then lead to either; save what has changed in the copy, and delete it first",
                    )
            self.before.connection.cacheGC()

    def restore_records(self) -> None:
        """Restore the objects that belong to the members, but that only tools reference."""
        for path, oid in self.members.items():
            self.restore_versions(path, oid)
        intids = self.old(self.intids)
        if intids is None:
            return
        from zope.keyreference.persistent import KeyReferenceToPersistent

        # A key for the lookup needs no path, but must be of the kind that the utility holds.
        kind = optional("five.intid.keyreference", "KeyReferenceToPersistent") or KeyReferenceToPersistent
        for path, oid in self.members.items():
            key = kind.__new__(kind)
            key.object, key.oid, key.dbname = self.before.get(oid), oid, self.live.db().database_name
            intid = intids.ids.get(key)
            # Of several paths, an object keeps the one that its intid had.
            if intid is not None and (intid not in self.old_ids or getattr(intids.refs.get(intid), "path", None) == join(path)):
                self.old_ids[intid] = path
            self.before.connection.cacheGC()
        outgoing = self.old_relations("from_id")
        self.records.restore(relation._p_oid for token, relation in outgoing if not self.is_shared(self.old_source(token)))

    def is_shared(self, old_id: int) -> bool:
        return self.members[self.old_ids[old_id]] in self.shared.items

    def versions(self, oid: bytes) -> list[bytes]:
        """Return the oids of the two objects that held an item's versions, if it had any."""
        tool, uid = self.old(self.tool("portal_historiesstorage")), attribute(self.before.get(oid), "cmf_uid")
        shadows = attribute(tool, "_shadowStorage") if tool is not None else None
        shadow = shadows.getHistory(uid()) if shadows is not None and callable(uid) else None
        if shadow is None or not shadow.getLength(countPurged=False):
            return []
        history = attribute(tool, "zvc_repo")._histories[shadow.retrieve(None)["vc_info"].history_id]
        return [shadow._p_oid, history._p_oid]

    def restore_versions(self, path: Path, oid: bytes) -> None:
        roots = self.versions(oid)
        if not roots:
            return
        # An imported copy shares the history. Once the copy is deleted, its versions are purged too.
        used = self.records.changed_since(roots[0])
        history = self.deletion.database.now().get(roots[0]) if oid in self.shared.items else None
        if history is not None and (used or history.getLength(False)):  # a live item keeps the versions that it has
            if history.getLength(False) < history.getLength(True):
                self.losses.append(f"the version history of {join(path)} has been used since, and keeps that state")
            return
        if used and (not self.records.has_same_origin(roots[0]) or self.live.get(roots[0]).getLength(False)):
            self.losses.append(f"the version history of {join(path)} has been used since, and keeps that state")
        else:
            self.records.restore(roots, overwrite=used)

    def register(self) -> None:
        """Enter the attached item into the tools of the site."""
        self.register_intids()
        self.restore_container()
        self.index()
        self.index_shared()
        self.restore_relations()
        self.restore_redirects()
        self.restore_rules()
        self.check_members()
        self.flush()

    def flush(self) -> None:
        if process := optional("Products.CMFCore.indexing", "processQueue"):
            process()
        transaction.savepoint(optimistic=True)  # frees memory

    def register_intid(self, obj: Any, wanted: int) -> int:
        """Give an object its old intid if that is free, or else a new one."""
        from zope.keyreference.interfaces import IKeyReference

        key = IKeyReference(obj)
        # The events of the deletion can leave an entry behind, with an old path or under a new id.
        left = self.intids.ids.pop(key, None)
        if left is not None and self.intids.refs.get(left, key) == key:
            self.intids.refs.pop(left, None)
            self.forget_relations(left)
        if wanted in self.intids.refs:
            return int(self.intids.register(obj))
        self.intids.refs[wanted], self.intids.ids[key] = key, wanted
        return wanted

    def forget_relations(self, source_id: int) -> None:
        for token in list(self.relations.findRelationTokens({"from_id": source_id})) if self.relations is not None else ():
            self.relations.unindex_doc(token)

    def resolve(self, intid: int) -> Any:
        """Return the item with an intid, unless it is deleted. The utility would return whatever has its path."""
        key, obj = self.intids.refs.get(intid), self.intids.queryObject(intid)
        return obj if key is not None and aq_base(obj) is key.object and aq_base(obj) is not obj else None

    def register_intids(self) -> None:
        for intid, path in self.old_ids.items():
            obj, present = self.member(path), None
            if self.is_shared(intid):
                # The deletion has unregistered it for all of its paths, but a new link registers it again.
                present = self.intids.queryId(obj)
                other = self.container.unrestrictedTraverse(getattr(self.old(self.intids).refs.get(intid), "path", None) or "/", None)
                obj = other if aq_base(other) is aq_base(obj) else obj
            self.new_ids[intid] = self.register_intid(obj, intid) if present is None else present

    def restore_date(self, obj: Any) -> None:
        """Revert the modification date of an object if the deletion has set it, and nothing since."""
        old = self.old(obj)
        date = attribute(old, "modification_date") if old is not None else None
        if date is None:
            return
        current = attribute(aq_base(obj), "modification_date")
        if date != current == attribute(self.after.get(old._p_oid), "modification_date"):
            obj.modification_date = date
            if hasattr(aq_base(obj), "reindexObject"):
                obj.reindexObject(idxs=["modified", "Date"])

    def restore_container(self) -> None:
        old, base = self.old(self.container), aq_base(self.container)
        self.restore_date(self.container)
        page = attribute(base, "default_page")
        if attribute(old, "default_page") != self.deletion.path[-1] or page == self.path[-1]:
            return
        if page or attribute(base, "layout") != attribute(self.after.get(old._p_oid), "layout"):
            self.losses.append(f"{join(self.path[:-1])} has another default page or view now, and keeps it")
        elif hasattr(base, "setDefaultPage"):
            self.container.setDefaultPage(self.path[-1])

    def indexed(self, catalog: Any) -> Iterator[Any]:
        """Yield the members, and their comments and other parts, that a catalog had."""
        old = self.old(catalog)
        if old is None:  # it is newer than the deletion, or in another database
            for obj in map(self.member, self.members) if catalog.getId() == "portal_catalog" else ():
                if hasattr(aq_base(obj), "indexObject"):
                    yield obj
                    conversation = attribute(aq_base(obj), "__annotations__", {}).get(COMMENTS)
                    yield from conversation.__of__(obj).values() if conversation is not None else ()
            if catalog.getId() != "portal_catalog":
                self.losses.append(f"the catalog {join(catalog.getPhysicalPath())} is not updated")
            return
        top = join(self.deletion.path)
        uids = old._catalog.uids
        for uid in chain([top] if top in uids else [], uids.keys(top + "/", top + "0", excludemax=True)):
            path = self.new_path(split(uid))
            obj = self.container.unrestrictedTraverse(path[len(self.path) - 1 :], None)
            if obj is not None and obj.getPhysicalPath() == path:  # neither left out nor acquired
                yield obj

    def index(self) -> None:
        for catalog in catalogs(self.container):
            self.enter(catalog, self.indexed(catalog))

    def enter(self, catalog: Any, objects: Iterator[Any]) -> None:
        queue = optional("Products.CMFCore.indexing", "getQueue")
        for count, obj in enumerate(objects, 1):
            if aq_base(catalog) is aq_base(self.catalog) and queue:
                if self.claims_uid(obj):
                    # The queue also feeds external search engines. Plone's indexObject would set the date.
                    queue().index(obj)
            else:
                catalog.catalog_object(obj, join(obj.getPhysicalPath()))
            if count % 500 == 0:
                self.flush()

    def claims_uid(self, obj: Any) -> bool:
        """Report whether an object can be indexed under its UID, and refuse a returning one that cannot.

        In shared contents, the UID depends on the path, so it is known only once the item is attached.
        """
        adapter, index = optional("plone.uuid.interfaces", "IUUID"), self.catalog._catalog.indexes.get("UID")
        uid = adapter(obj, None) if adapter and index is not None and self.shared.paths else None
        rid = index._index.get(uid) if uid else None
        path, other = obj.getPhysicalPath(), self.catalog.getpath(rid) if isinstance(rid, int) else None
        if other is None or split(other) == path or split(other)[: len(self.path)] == self.path:
            return True
        if adapter(self.container.unrestrictedTraverse(other, None), None) != uid:
            return True
        if path[: len(self.path)] == self.path:
            raise Refused(f"{join(path)} would have the UID of {other}", "links could then lead to either; use the live item")
        return False

    def index_shared(self) -> None:
        """Index shared contents at all of their paths. Plone has unindexed them at all, and some may be new."""
        if not self.shared.paths or self.catalog is None:
            return
        now, uids = self.deletion.database.now(), self.catalog._catalog.uids
        for top in sorted(self.shared.paths):
            self.flush()
            missing = [path for obj in now.chain(top)[-1:] for path, _ in walk(top, obj) if join(path) not in uids]
            objects = map(self.container.unrestrictedTraverse, missing)
            self.enter(self.catalog, (obj for obj in objects if hasattr(aq_base(obj), "indexObject")))

    def old_relations(self, end: str) -> Iterator[tuple[int, Any]]:
        """Yield the intid and the old state of each relation that had a member at that end."""
        relations, intids = self.old(self.relations), self.old(self.intids)
        for intid in self.old_ids if relations is not None else ():
            for token in list(relations.findRelationTokens({end: intid})):
                if token in intids.refs:
                    yield token, intids.refs[token].object

    def restore_relations(self) -> None:
        if self.old(self.relations) is None:
            return
        for old_id, intid in self.new_ids.items():
            if old_id == intid and not self.is_shared(old_id):  # the events of the deletion can leave relations behind
                self.forget_relations(intid)
            # Items that have returned earlier still point here.
            for token in list(self.relations.findRelationTokens({"to_id": intid})):
                if token in self.intids.refs and self.resolve(source_of(self.relations, token)) is not None:
                    self.relations.index_doc(token, self.intids.getObject(token))
        for token, old in self.old_relations("from_id"):
            source = self.old_source(token)
            if self.is_shared(source):
                self.restore_shared_relation(token, old)
                continue
            if self.records.in_use(old._p_oid):
                self.lose(token, old, source, "belongs to another item now", always=True)
                continue
            relation = self.live.get(old._p_oid)
            if attribute(relation, "_from_id") not in (None, self.new_ids[source]):
                relation._from_id = self.new_ids[source]
            if old.to_id in self.new_ids:
                relation.to_id = self.new_ids[old.to_id]
            elif old.to_id is not None and old.to_id not in self.intids.refs:
                self.lose(token, old, old.to_id, "is broken while its target is deleted")
            self.relations.index_doc(self.register_intid(relation, token), relation)
        for token, old in self.old_relations("to_id"):
            if self.old_source(token) not in self.old_ids and not self.restore_incoming(token, old):
                self.lose(token, old, self.old_source(token), "is gone: its source was changed or deleted")

    def restore_shared_relation(self, token: int, old: Any) -> None:
        """Register a relation of a live member again, unless an editor has removed it since."""
        source_id, target_id = self.new_ids[self.old_source(token)], self.new_ids.get(old.to_id, old.to_id)
        source = self.resolve(source_id)
        if source is None or target_id is None or relates(self.relations, source_id, old.from_attribute, target_id):
            return
        if old.from_attribute == LINK:
            self.restore_link(source, self.old_source(token), target_id)
        elif old._p_oid in referencesf(self.records.current(source._p_oid)[0]):
            relation = self.live.get(old._p_oid)
            if relation.to_id in (None, old.to_id) and aq_base(attribute(relation, "__parent__")) is aq_base(source):
                relation._from_id, relation.to_id = source_id, target_id
                relation.__dict__.pop("_broken_to_path", None)
                self.relations.index_doc(self.register_intid(relation, token), relation)

    def restore_link(self, source: Any, old_id: int, target_id: int) -> None:
        """Add the relation for a link, if the text still has it. Plone's handler would replace all of them."""
        source_id, found = self.intids.getId(source), links(source)
        if target_id not in found:
            return
        optional("z3c.relationfield.event", "_setRelation")(source, LINK, found[target_id])
        # While the target was missing, Plone has resolved the link to a container instead.
        for token in list(self.relations.findRelationTokens({"from_id": source_id})):
            name, _, other = ends_of(self.relations, token)
            if name == LINK and other is not None and other not in found and not relates(self.old(self.relations), old_id, LINK, other):
                self.relations.unindex_doc(token)

    def old_source(self, token: int) -> int:
        return source_of(self.old(self.relations), token)

    def lose(self, token: int, old: Any, other_id: int, reason: str, always: bool = False) -> None:
        """List a relation, unless it returns with the item at its other end."""
        refs = self.old(self.intids).refs
        if other_id not in refs:  # it was broken before
            return
        source, target, other = (getattr(refs.get(i), "path", None) for i in (self.old_source(token), old.to_id, other_id))
        if always or not any(f"{other}/".startswith(f"{join(path)}/") for path in self.deletion.together):
            self.losses.append(f"the relation {old.from_attribute} from {source} to {target} {reason}")

    def restore_incoming(self, token: int, old: Any) -> bool:
        """Repair a relation from outside, and report whether it exists now."""
        source_id, target_id = self.old_source(token), self.new_ids[old.to_id]
        source = self.resolve(source_id)
        if source is None:
            return False
        if token in self.intids.refs and source_of(self.relations, token) == source_id:
            relation = self.intids.getObject(token)
            if relation._p_oid == old._p_oid and relation.to_id in (None, old.to_id):
                relation.to_id = target_id
                relation.__dict__.pop("_broken_to_path", None)
                self.relations.index_doc(token, relation)
        if old.from_attribute == LINK and not relates(self.relations, source_id, LINK, target_id):
            self.restore_link(source, source_id, target_id)
        self.restore_source(source)
        return relates(self.relations, source_id, old.from_attribute, target_id)

    def restore_source(self, source: Any) -> None:
        """Take back the edit and the versions that Plone records for a page when its relation breaks."""
        old = self.old(source)
        new = self.after.get(old._p_oid) if old is not None else None
        if new is None or changed_attributes(old, new) - {"modification_date", "version_id"}:
            return  # the transaction has also edited the page
        self.restore_date(source)
        roots, version = self.versions(old._p_oid), attribute(old, "version_id")
        unsaved_since = attribute(aq_base(source), "version_id") == attribute(new, "version_id")
        if roots and version is not None and unsaved_since and self.records.current(roots[0])[1] == self.deletion.tid:
            self.records.restore(roots)
            source.version_id = version

    def restore_redirects(self) -> None:
        storage = utility("plone.app.redirector.interfaces", "IRedirectionStorage")
        old = self.old(storage)
        for path in self.members if old is not None else ():
            target = join(self.new_path(path))
            for source in old.redirects(join(path)):
                if storage.get(source, target) != target or storage.redirects(source):
                    self.losses.append(f"the redirect from {source} to {join(path)}: that address has another use now")
                else:
                    _, date, manual = old.get_full(source)
                    storage.add(source, target, now=date, manual=manual)

    def restore_rules(self) -> None:
        """Tell each content rule again where it is assigned."""
        rules = utility("plone.contentrules.engine.interfaces", "IRuleStorage")
        insert = optional("plone.app.contentrules.rule", "insert_assignment")
        for path, oid in self.members.items() if rules is not None and insert else ():
            annotations = attribute(self.live.get(oid), "__annotations__", {})
            for name in annotations.get("plone.contentrules.localassignments", ()):
                if name in rules:
                    insert(rules[name], join(self.new_path(path)))
                else:
                    self.losses.append(f"the content rule {name} of {join(path)} no longer exists")

    def check_members(self) -> None:
        """List what needs an editor's decision."""
        working_copy = optional("plone.app.iterate.interfaces", "IWorkingCopy")
        catalog = optional("Products.ZCatalog.ZCatalog", "ZCatalog")
        translated = self.catalog is not None and "TranslationGroup" in self.catalog.indexes()
        for path, oid in self.members.items():
            obj, name = self.live.get(oid), join(self.new_path(path))
            if working_copy and working_copy.providedBy(obj):
                self.losses.append(f"{name} is a working copy, whose check-out the deletion has canceled")
            if catalog and isinstance(obj, catalog) and self.path != self.deletion.path:
                self.losses.append(f"the catalog {name} holds the old paths; rebuild it")
            if oid in self.shared.items:
                if count_comments(obj) < count_comments(self.before.get(oid)):
                    self.losses.append(f"the comments on {name} were deleted at all of its paths")
            elif translated and attribute(obj, "language") and (group := attribute(obj, "_plone.tg")):
                language = attribute(obj, "language", "")
                if len(self.catalog.unrestrictedSearchResults(TranslationGroup=group, Language=language)) > 1:
                    self.losses.append(f"{name} is no longer the only translation into its language")
            self.live.cacheGC()
