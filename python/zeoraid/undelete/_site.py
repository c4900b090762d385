"""Carries out the steps of a return: it attaches the item, and enters it into catalogs and Plone's tools.

Editors can commit between two steps, and a step can be retried. Each step therefore looks up its
items again, and changes only state that is unchanged since the deletion. Only revert reads the
history; the other steps get what they need from the plan.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from Acquisition import aq_base, aq_chain, aq_inner, aq_parent
from OFS.ObjectManager import checkValidId
from zExceptions import BadRequest
from zope.interface import noLongerProvides

from ._access import local_roles
from ._history import Database
from ._indexing import Indexer, rival, uid_of
from ._journal import TRANSLATIONS, Job, Ref, Step, reference
from ._records import Records
from ._relations import LINK, Relations, held, intid_in, links, source_of
from ._survey import Survey, pin
from ._text import Refused
from ._traces import is_unpacked, later_deletions
from ._tree import (
    BTREE_FOLDERS,
    Path,
    attribute,
    child,
    children,
    is_within,
    join,
    missing_class,
    optional,
    split,
    utility,
)
from ._versions import history_roots

# The steps run in this order. Indexers read relations, and links are resolved through the catalog.
ACTIVITIES = {
    "clean": "preparing",
    "attach": "preparing",
    "number": "restoring intids",
    "refill": "restoring fields",
    "relate": "restoring relations",
    "revert": "restoring dates",
    "compare": "comparing translations",
    "choose": "restoring the default page",
    "index": "indexing",
    "enter": "indexing in other catalogs",
    "link": "restoring links",
    "relink": "restoring links",
    "refresh": "indexing related items",
    "redirect": "restoring redirects",
    "assign": "restoring content rules",
}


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


def wrapped(top: Any, names: Sequence[str]) -> Any:
    for name in names:
        top = top._getOb(name)
    return top


def check_name(container: Any, name: str, old_name: str) -> None:
    path, hint = join((*container.getPhysicalPath(), name)), "choose another name with -as NAME"
    if child(aq_base(container), name) is not None:
        raise Refused(f"the name {path} is taken", hint)
    # Plone reserves the names of some of its own objects, so only a new name must pass its rules.
    if name != old_name or hasattr(aq_base(container), name):
        try:
            checkValidId(container, name)
            container._checkId(name)
        except (BadRequest, ValueError) as error:
            raise Refused(f"the name {path} is not allowed: {error}", hint) from None


class Site:
    """The surroundings of the returning item in one transaction. Each method named in ACTIVITIES is a step."""

    def __init__(self, database: Database, survey: Survey, container: Any, job: Job, indexer: Indexer) -> None:
        self.database, self.survey, self.container, self.job, self.indexer = database, survey, container, job, indexer
        self.now, self.app = database.now(), container.getPhysicalRoot()
        self.catalog: Any = getattr(container, "portal_catalog", None)
        self.relations = Relations()
        self.postponed: list[tuple[Ref, Step]] = []
        self.step: Step = ()

    def run(self, step: Step) -> None:
        self.step = step
        if (obj := self.need(step[1])) is not None:
            getattr(self, step[0])(obj, *step[2:])

    def find(self, item: Ref) -> Any:
        path = self.survey.path(self.now, item[0])
        obj = self.now.get(item[0]) if path else None
        if path is None or obj is None:
            return None
        if cause := missing_class(obj):
            raise ImportError(cause)
        # A transaction can see an editor's commit in the catalog's database, but not yet in this one.
        self.now.connection.readCurrent(obj)
        return wrapped(self.app, path[1:]) if item[1] in (None, reference(obj)[1]) else None

    def need(self, item: Ref) -> Any:
        """Return an item. If it is deleted, the current step waits for its return."""
        if (obj := self.find(item)) is None:
            self.postponed.append((item, self.step))
        return obj

    def target(self, item: Ref | None, label: str | None) -> Any:
        """Return the target of the relation that label describes. Without a label, losses are not listed."""
        obj = self.need(item) if item else None
        if item and obj is None and item[0] not in self.job.deletion.together:
            self.lose(label and f"{label} is broken while its target is deleted")
        return obj

    def everywhere(self, obj: Any) -> list[Any]:
        """Return an item at each of its paths."""
        return [obj, *(wrapped(self.app, path[1:]) for path in self.survey.aliases(self.now, obj.getPhysicalPath()))]

    def at(self, obj: Any, path: str | None) -> Any:
        """Return an item at that one of its paths, or else at any."""
        return next((other for other in self.everywhere(obj) if join(other.getPhysicalPath()) == path), obj)

    def lose(self, loss: str | None) -> None:
        if loss and loss not in self.job.losses:
            self.job.losses.append(loss)

    def clean(self, container: Any, oid: bytes, old_id: int | None) -> None:
        """Remove the intid and the relations that the events of the deletion have left behind for a member."""
        intids = self.relations.intids
        if (left := intid_in(intids, self.now.get(oid))) is not None:
            key = intids.refs.get(left)
            if key is not None and key.object._p_oid == oid:
                del intids.ids[key], intids.refs[left]
        for intid in {left, old_id}:
            if intid is not None and intid not in intids.refs:
                self.relations.forget(intid)

    def attach(
        self, container: Any, preceding: Sequence[str] | None, left_out: Sequence[tuple[bytes, str]], revoked: Sequence[tuple[bytes, str]] = ()
    ) -> None:
        """Put the item into its container, after the last of preceding that is there.

        The users in revoked lose their roles in the same transaction. Any later, the roles would be in effect
        meanwhile. Any earlier, a repeated command would take the members for changed since the deletion.
        """
        item, name = self.now.get(self.job.item[0]), self.job.path[-1]
        pin(self.now, container.getPhysicalPath())
        check_name(container, name, self.job.deletion.path[-1])
        for oid, other in left_out:
            self.detach(self.now.get(oid), other)
        for oid, user in revoked:
            member = self.now.get(oid)
            member.__ac_local_roles__ = {other: roles for other, roles in local_roles(member).items() if other != user}
        if name != self.job.deletion.path[-1]:
            item._setId(name)
        item._p_changed = True
        positions = {key: index for index, key in enumerate(container.objectIds())}
        position = next((positions[key] + 1 for key in reversed(preceding or ()) if key in positions), 0)
        container._setOb(name, item)
        if not isinstance(aq_base(container), BTREE_FOLDERS):
            entries, entry = container._objects, {"id": name, "meta_type": getattr(item, "meta_type", None)}
            container._objects = (*entries[:position], entry, *entries[position:])
        elif preceding is not None and hasattr(aq_base(container), "getOrdering"):
            container.moveObjectToPosition(name, position, suppress_events=True)

    def detach(self, container: Any, name: str) -> None:
        """Remove an item from a returning container without changing the item."""
        if child(container, name) is None:
            return
        container._delOb(name)
        if not isinstance(container, BTREE_FOLDERS):
            container._objects = tuple(entry for entry in container._objects if entry["id"] != name)

    def number(self, obj: Any, old_id: int | None, path: str | None) -> None:
        """Give an item its old intid. One that a new link has given it meanwhile stays."""
        obj = self.at(obj, path)
        intid = self.relations.register(obj, old_id)
        if join(obj.getPhysicalPath()) == path != getattr(self.relations.intids.refs[intid], "path", path):  # relations show this path
            self.relations.set_path(intid, obj)
        elif path and path != join(obj.getPhysicalPath()) and not is_within(split(path), self.job.deletion.path):
            self.postponed.append((self.step[1], self.step))  # another container of shared contents may return

    def refill(self, source: Any, name: str, target: Ref, following: Sequence[int] | None, left: Sequence[int], date: Any, label: str) -> None:
        """Put a target back into a field, before the first of following. That is None if the field holds one relation.

        The deletion has left the targets in left, and the item with that date.
        """
        if (obj := self.target(target, label)) is None:
            return
        target_id, present = self.relations.register(obj), held(source, name)
        targets = [relation.to_id for relation in present]
        if target_id in targets:
            return
        differing = {*targets} ^ {*left}
        edited = attribute(aq_base(source), "modification_date") != date and any(self.relations.resolve(intid) is not None for intid in differing)
        if edited or (following is None and any(intid is not None for intid in targets)):
            self.lose(label and f"{label} is gone: its source was changed")
            return
        relation = self.relations.new(target_id)
        if following is None:
            setattr(source, name, relation)
        else:
            position = next((index for index, intid in enumerate(targets) if intid in following), len(targets))
            setattr(source, name, [*present[:position], relation, *present[position:]])
        self.relations.add(source, name, relation)

    def relate(
        self, source: Any, name: str, oid: bytes, token: int | None, kept: str, target: Ref | None, old_id: int | None, label: str | None
    ) -> None:
        """Repair a relation, and enter it into the catalog. kept names what must still have it: "field", "catalog" or ""."""
        intids, catalog = self.relations.intids, self.relations.catalog
        obj = self.target(target, label)
        source_id, target_id = self.relations.register(source), old_id if obj is None else self.relations.register(obj)
        relation = self.now.get(oid)
        if kept == "catalog":
            usable = token in intids.refs and source_of(catalog, token or 0) == source_id and intids.refs[token].object is relation
        else:
            usable = any(other is relation for other in held(source, name)) if kept else getattr(relation, "from_attribute", None) == name
        if usable and relation.to_id in (None, old_id, target_id):
            if obj is not None:
                relation.to_id = target_id
                relation.__dict__.pop("_broken_to_path", None)
            if attribute(relation, "_from_id") not in (None, source_id):
                relation._from_id = source_id
            relation._p_changed = True  # only the catalog may have had it, so a pack can have removed it
            catalog.index_doc(self.relations.register(relation, token), relation)
        elif not self.relations.exists(source_id, name, target_id) and (obj is not None or not target):
            self.lose(label and f"{label} is gone: its source was changed")

    def link(self, source: Any, target: Ref | None, old_id: int, dates: Sequence[Any], others: Sequence[int] | None, label: str | None) -> None:
        """Add the relation for a link, if the text still has it. Plone's handler would replace all of them.

        The text is unchanged while the item has one of dates. If Plone has resolved the links of the
        item since, others has their earlier targets.
        """
        obj = self.target(target, label)
        source_id, target_id = self.relations.register(source), old_id if obj is None else self.relations.register(obj)
        if self.relations.exists(source_id, LINK, target_id) or (obj is None and others is not None):
            return
        unchanged = attribute(aq_base(source), "modification_date") in dates
        found = set() if unchanged and others is None else links(source)
        if not unchanged:
            self.unlink_containers(source, found)
        if not unchanged and target_id not in found:
            self.lose(None if others is None else label and f"{label} is gone: its source was changed")
            return
        self.relations.add(source, LINK, self.relations.new(target_id))
        self.relations.unlink(source_id, lambda other: others is not None and other not in (target_id, *found, *others))

    def relink(self, source: Any) -> None:
        """Add the relations for the links of an item that was saved while their targets were deleted."""
        source_id, found = self.relations.register(source), links(source)
        missing = [target_id for target_id in sorted(found) if not self.relations.exists(source_id, LINK, target_id)]
        for target_id in missing:
            self.relations.add(source, LINK, self.relations.new(target_id))
        if missing:
            self.unlink_containers(source, found)

    def unlink_containers(self, source: Any, found: set[int]) -> None:
        """Remove the relations to containers that Plone has made for links whose targets it could not find."""
        above = {self.relations.intids.queryId(obj) for obj in aq_chain(source)[1:] if hasattr(aq_base(obj), "_p_oid")}
        self.relations.unlink(self.relations.register(source), lambda target_id: target_id in above - found)

    def revert(self, obj: Any, tid: bytes, dates: tuple[Any, Any], versions: tuple[int | None, int, bool] | None) -> None:
        """Take back the date and the versions that a deletion has given a live item, unless it has been edited since."""
        date, reason = attribute(aq_base(obj), "modification_date"), ""
        if date == dates[1]:
            obj.modification_date = dates[0]
            if versions is None or self.revert_versions(obj, tid, *versions):
                return
        elif date == dates[0]:
            return
        elif (later := later_deletions(self.database, obj._p_oid, tid)) is not None:  # they can be taken back too
            self.postponed.append((self.step[1], self.step))
            paths = [gone.path for gone in later if gone.oid not in self.survey.items]
            if not paths:
                return
            reason = f", while {join(paths[0])} is deleted"
        if versions:
            self.lose(f"{join(obj.getPhysicalPath())} keeps a version that Plone saved when its relation broke{reason}")

    def revert_versions(self, obj: Any, tid: bytes, old: int | None, new: int, marked: bool) -> bool:
        if attribute(aq_base(obj), "version_id") != new or not is_unpacked(self.database, tid):
            return False
        records = Records(self.database, tid, lambda oid: oid in self.survey.items or oid in self.survey.parts, True)
        with self.database.before(tid) as before:
            roots = history_roots(before, getattr(obj, "portal_historiesstorage", None), obj._p_oid)
        if not roots or records.changed_since(roots[0]):
            return False
        records.restore(roots)
        obj.version_id = old
        if not marked:
            noLongerProvides(obj, optional("Products.CMFEditions.interfaces", "IVersioned"))
        self.job.losses += records.losses
        self.job.lost_blobs += records.lost_blobs
        return True

    def compare(self, obj: Any, translation: Ref) -> None:
        """List the language-independent fields that an editor has changed in a live translation."""
        marker = optional("plone.app.multilingual.dx.interfaces", "ILanguageIndependentField")
        if (other := self.find(translation)) is None:
            return

        def value(item: Any, name: str) -> Any:
            targets = (self.relations.resolve(relation.to_id) for relation in held(item, name))
            groups = [attribute(aq_base(target), TRANSLATIONS) or target._p_oid for target in targets if target is not None]
            found: Any = groups if held(item, name) else getattr(aq_base(item), name, None)
            return getattr(found, "raw", None) or (found.getSize() if hasattr(found, "getSize") else found or None)

        fields = {name for schema in optional("plone.dexterity.utils", "iterSchemata")(obj) for name in schema if marker.providedBy(schema[name])}
        if names := sorted(name for name in fields if value(obj, name) != value(other, name)):
            here, there = (join(item.getPhysicalPath()) for item in (obj, other))
            self.lose(f"{here} differs from its translation {there} in the language-independent {', '.join(names)}")

    def choose(self, container: Any, layout: str | None) -> None:
        """Make the item the default page again, unless the container has left the layout that the deletion gave it."""
        base, name = aq_base(container), self.job.path[-1]
        page = attribute(base, "default_page")
        if page == name or getattr(child(base, name), "_p_oid", None) != self.job.item[0]:
            return
        if page or attribute(base, "layout") != layout:
            self.lose(f"{join(container.getPhysicalPath())} has another default page or view now, and keeps it")
        elif hasattr(base, "setDefaultPage"):
            container.setDefaultPage(name)

    def part(self, obj: Any, names: Path) -> Any:
        """Return a comment or another part of an item, or None."""
        found = obj.unrestrictedTraverse(names, None) if names else obj
        return found if found is not None and found.getPhysicalPath() == (*obj.getPhysicalPath(), *names) else None

    def entries(self, obj: Any, names: Path) -> list[Any]:
        return [found for found in ([self.part(obj, names)] if names else self.everywhere(obj)) if found is not None]

    def index(self, item: Any, names: Path) -> None:
        # Like an addition, this conflicts with an editor who moves, deletes or hides the container meanwhile.
        pin(self.now, item.getPhysicalPath()[:-1])
        if aq_base(item)._p_oid != self.job.item[0]:
            aq_base(aq_parent(item))._p_changed = True
        for obj in self.entries(item, names):
            path = obj.getPhysicalPath()
            if (other := rival(self.catalog, uid_of(obj), path)) is None:
                self.indexer.index(self.catalog, obj)
            elif aq_base(self.app.unrestrictedTraverse(other)) is not aq_base(obj):
                self.lose(f"{join(path)} is not in the catalog, because {other} has the same UID")

    def prepare(self, step: Step) -> None:
        """Do the part of a step that can precede its transaction."""
        if step[0] == "index" and (item := self.find(step[1])) is not None:
            for obj in self.entries(item, step[2]):
                self.indexer.prepare(self.catalog, obj)

    def enter(self, item: Any, names: Path, catalog_path: Path) -> None:
        catalog, obj = self.app.unrestrictedTraverse(catalog_path, None), self.part(item, names)
        if catalog is None:
            self.lose(f"the catalog {join(catalog_path)} is not updated")
        elif obj is not None:
            catalog.catalog_object(obj, join(obj.getPhysicalPath()))

    def refresh(self, item: Any) -> None:
        """Update the entries of a live item, which may show something of a member, such as a preview image."""
        for obj in self.everywhere(item):
            if join(obj.getPhysicalPath()) in self.catalog._catalog.uids:
                self.indexer.index(self.catalog, obj)

    def redirect(self, item: Any, source: str, path: str, date: Any, manual: bool) -> None:
        storage = utility("plone.app.redirector.interfaces", "IRedirectionStorage")
        target = join(self.at(item, path).getPhysicalPath())
        if storage.get(source, target) != target or storage.redirects(source):
            self.lose(f"the redirect from {source} to {target}: that address has another use now")
        elif source != target:
            storage.add(source, target, now=date, manual=manual)

    def assign(self, item: Any, name: str) -> None:
        """Record an assignment in its content rule again."""
        rules, path = utility("plone.contentrules.engine.interfaces", "IRuleStorage"), join(item.getPhysicalPath())
        if name in rules:
            optional("plone.app.contentrules.rule", "insert_assignment")(rules[name], path)
        else:
            self.lose(f"the content rule {name} of {path} no longer exists")
