"""Restores what a site keeps about an item outside of it: in catalogs, and in Plone's tools.

Each part does nothing if its package or its tool is absent, as in a Zope without Plone.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from itertools import chain
from typing import Any

import transaction
from Acquisition import aq_base, aq_chain, aq_inner
from persistent import Persistent
from ZODB._compat import PersistentPickler
from zope.component import queryUtility

from ._history import Deletion
from ._records import Records
from ._text import Refused
from ._tree import Path, Tree, attribute, child, children, join, optional, split

UID = "_plone.uuid"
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


def changed_attributes(old: Any, new: Any) -> set[str]:
    """Compare two states of an object that belong to different connections."""

    def dump(value: Any) -> bytes:
        out = io.BytesIO()
        pickler = PersistentPickler(lambda obj: obj._p_oid if isinstance(obj, Persistent) else None, out, 3)
        pickler.fast = True  # otherwise the result depends on which equal values are identical
        pickler.dump(value)
        return out.getvalue()

    a, b = old.__getstate__(), new.__getstate__()
    try:
        return {name for name in {*a, *b} if dump(a.get(name)) != dump(b.get(name))}
    except (ValueError, RecursionError):  # a cycle
        return {*a, *b}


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
    ) -> None:
        self.deletion, self.before, self.after, self.records = deletion, before, after, records
        self.container, self.path, self.members = container, path, members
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
            uid = attribute(self.before.get(oid), UID)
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
            if (intid := intids.ids.get(key)) is not None:
                self.old_ids[intid] = path
            self.before.connection.cacheGC()
        self.records.restore(relation._p_oid for _, relation in self.old_relations("from_id"))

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
        if used and (not self.records.has_same_origin(roots[0]) or self.live.get(roots[0]).getLength(False)):
            self.losses.append(f"the version history of {join(path)} has been used since, and keeps that state")
        else:
            self.records.restore(roots, overwrite=used)

    def register(self) -> None:
        """Enter the attached item into the tools of the site."""
        self.register_intids()
        self.restore_container()
        self.index()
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
        if left is not None:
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
            self.new_ids[intid] = self.register_intid(self.member(path), intid)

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
                    conversation = attribute(aq_base(obj), "__annotations__", {}).get("plone.app.discussion:conversation")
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
        queue = optional("Products.CMFCore.indexing", "getQueue")
        for catalog in catalogs(self.container):
            for count, obj in enumerate(self.indexed(catalog), 1):
                if aq_base(catalog) is aq_base(self.catalog) and queue:
                    # The queue also feeds external search engines. Plone's indexObject would set the date.
                    queue().index(obj)
                else:
                    catalog.catalog_object(obj, join(obj.getPhysicalPath()))
                if count % 500 == 0:
                    self.flush()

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
            if old_id == intid:  # the events of the deletion can leave relations behind
                self.forget_relations(intid)
            # Items that have returned earlier still point here.
            for token in list(self.relations.findRelationTokens({"to_id": intid})):
                if token in self.intids.refs and self.resolve(source_of(self.relations, token)) is not None:
                    self.relations.index_doc(token, self.intids.getObject(token))
        for token, old in self.old_relations("from_id"):
            relation = self.live.get(old._p_oid)
            source = self.old_source(token)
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

    def old_source(self, token: int) -> int:
        return source_of(self.old(self.relations), token)

    def lose(self, token: int, old: Any, other_id: int, reason: str) -> None:
        """List a relation, unless it returns with the item at its other end."""
        refs = self.old(self.intids).refs
        if other_id not in refs:  # it was broken before
            return
        source, target, other = (getattr(refs.get(i), "path", None) for i in (self.old_source(token), old.to_id, other_id))
        if not any(f"{other}/".startswith(f"{join(path)}/") for path in self.deletion.together):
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
        query = {"from_id": source_id, "to_id": target_id, "from_attribute": old.from_attribute}
        update_links = optional("plone.app.linkintegrity.handlers", "modifiedContent")
        if update_links and old.from_attribute == LINK and not list(self.relations.findRelationTokens(query)):
            update_links(source, None)
        self.restore_source(source)
        return bool(list(self.relations.findRelationTokens(query)))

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
            if translated and (group := attribute(obj, "_plone.tg")):
                language = attribute(obj, "language", "")
                if len(self.catalog.unrestrictedSearchResults(TranslationGroup=group, Language=language)) > 1:
                    self.losses.append(f"{name} is no longer the only translation into its language")
            self.live.cacheGC()
