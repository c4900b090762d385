"""Brings a deleted item back, in one transaction.

No events are sent. Their subscribers would treat the content as new: they set dates, start
workflows, save versions and run content rules. Instead, what the deletion removed elsewhere is
read from the state before it, and added to the present state.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import transaction
from Acquisition import aq_base, aq_chain
from OFS.ObjectManager import checkValidId
from Testing.makerequest import makerequest
from zExceptions import BadRequest
from ZODB.POSException import ConflictError
from ZODB.serialize import referencesf
from zope.component.hooks import site as current_site
from zope.component.interfaces import ISite
from zope.globalrequest import getRequest, setRequest

from ._guard import Guard
from ._history import Deletion, following
from ._records import DESCRIPTION, EXPORT_HINT, Records, describe
from ._site import Shared, Site
from ._survey import Outdated, Survey
from ._text import Refused
from ._tree import (
    BTREE_FOLDERS,
    Path,
    Tree,
    attribute,
    child,
    children,
    is_container,
    join,
    walk,
)

ATTEMPTS = 10


@dataclass
class Outcome:
    path: Path
    items: int
    losses: list[str]  # what cannot return


@contextmanager
def own_request(app: Any) -> Iterator[Any]:
    """Yield app with a new request. Plone caches the site's address and tools there, which another site must not see."""
    outer, app = getRequest(), makerequest(aq_base(app))
    app.REQUEST["PARENTS"] = [app]
    setRequest(app.REQUEST)
    try:
        yield app
    finally:
        setRequest(outer)


def restore(app: Any, deletion: Deletion, name: str | None, commit: bool, allow_missing_blobs: bool = False) -> Outcome:
    """Restore a deletion. Without commit, do the same work and abort it."""
    database = deletion.database
    transaction.abort()
    with own_request(app) as root, database.before(deletion.tid) as before, database.before(following(deletion.tid)) as after:
        chain = before.chain(deletion.path)
        members = {path: item._p_oid for path, item in walk(deletion.path, chain[-1])}
        survey = None
        for number in range(ATTEMPTS):
            try:
                survey = survey or Survey(database, {chain[-2]._p_oid, *members.values()})
                transaction.begin()
                attempt = Attempt(deletion, before, after, survey, allow_missing_blobs)
                outcome = attempt.run(root, members, deletion.path[-1] if name is None else name)
                if commit:
                    transaction.get().setUser("zeoraid", "")
                    transaction.get().note(f"{DESCRIPTION}{join(outcome.path)} from before {deletion.tid.hex()}")
                    transaction.commit()
                return outcome
            except Outdated:
                survey = None
            except ConflictError:
                time.sleep(random.uniform(0, 0.1 * number))
            finally:
                transaction.abort()
    raise Refused(f"other transactions conflicted with all {ATTEMPTS} attempts", "repeat the command")


class Attempt:
    def __init__(self, deletion: Deletion, before: Tree, after: Tree, survey: Survey, allow_missing_blobs: bool) -> None:
        self.deletion, self.before, self.after, self.survey = deletion, before, after, survey
        self.now = deletion.database.now()
        self.records = Records(deletion, self.in_use, allow_missing_blobs)
        self.losses = self.records.losses
        self.ancestors = before.chain(deletion.path[:-1])
        self.above: set[bytes] = set()
        self.shared = Shared()

    def run(self, app: Any, members: dict[Path, bytes], name: str) -> Outcome:
        self.above = self.surroundings(set(members.values()))
        self.check_item()
        container = app.unrestrictedTraverse(self.find_container())
        path = (*container.getPhysicalPath(), name)
        self.check_name(container, path)
        kept, left_out = self.divide(members, path)
        self.find_aliases(path)
        with current_site(next(filter(ISite.providedBy, aq_chain(container)), None)):
            site = Site(self.deletion, self.before, self.after, self.records, container, path, kept, self.shared)
            site.check()
            self.records.paths = {oid: join(old_path) for old_path, oid in kept.items()}
            self.records.restore(kept.values())
            site.restore_records()
            for old_path in left_out:
                self.detach(members[old_path[:-1]], old_path[-1])
            self.attach(container, name)
            site.register()
            Guard(self.deletion.database, self.survey, container, path).check()
        return Outcome(path, len(kept), self.losses)

    def surroundings(self, members: set[bytes]) -> set[bytes]:
        """Return the objects that belong to the containers above, although the item may reference them."""

        def references(oids: Iterable[bytes]) -> set[bytes]:
            return {found for oid in oids for found in referencesf(self.records.old(oid)[0])} - members

        shared = references(obj._p_oid for obj in self.ancestors)
        # A subsite references the registries of the site managers above it, and they their utilities.
        managers = (attribute(obj, "_components") for obj in self.ancestors)
        level = {manager._p_oid for manager in managers if getattr(manager, "_p_jar", None) is self.before.connection}
        for _ in range(2):
            level = references(level) - shared
            shared |= level
        return shared

    def check_item(self) -> None:
        oid, path = self.deletion.oid, join(self.deletion.path)
        if self.records.current(oid)[1] > self.survey.tid:
            raise Outdated
        if oid in self.survey.paths and self.is_same_item(oid):
            raise Refused(f"{path} is already back, at {join(self.survey.paths[oid])}")
        if self.records.changed_since(oid) and self.records.has_same_origin(oid):
            raise Refused(f"{path} has been changed after this deletion", "select a later deletion of it from the list")

    def is_same_item(self, oid: bytes) -> bool:
        """Report whether an item that is in use is the one that had its oid before the deletion."""
        if oid in self.deletion.database.mounts.values() or self.records.has_same_origin(oid):
            return True
        old, new = self.before.get(oid), self.now.get(oid)
        return type(old) is type(new) and any(
            attribute(old, key) is not None and attribute(old, key) == attribute(new, key)
            for key in ("_plone.uuid", "id", "__name__")
        )

    def in_use(self, oid: bytes) -> bool:
        if oid not in self.survey.items:
            return oid in self.above or bool(self.sharers(oid)) or self.is_adopted(oid)
        if not self.is_same_item(oid):
            old = describe(oid, self.records.old(oid)[0])
            raise Refused(f"the oid of {old} may belong to another object now", EXPORT_HINT)
        return True

    def sharers(self, oid: bytes) -> list[Path]:
        """Return the paths of the live containers that have an object of the past as an attribute."""
        paths = self.survey.parts[oid]
        if not paths:
            return []
        holders = [self.pin(path) for path in paths]
        if self.records.has_same_origin(oid):
            return paths
        # A pack can remove that proof, but a container that has had the object all along is proof too.
        steady = (obj._p_oid for obj in holders if (data := self.records.old(obj._p_oid)[0]) and oid in referencesf(data))
        return paths if any(map(self.is_same_item, steady)) else []

    def is_adopted(self, oid: bytes) -> bool:
        """Report whether a live item has taken over a part of a deleted one, such as a relation."""
        data, serial = self.records.current(oid)
        if serial < self.deletion.tid or data == self.records.old(oid)[0] or not self.records.has_same_origin(oid):
            return False
        states = (getattr(tree.get(oid), "__dict__", {}) for tree in (self.before, self.now))
        old, new = (getattr(state.get("__parent__"), "_p_oid", None) for state in states)
        return new is not None and new != old and new in self.survey.items and oid not in self.records.paths

    def pin(self, path: Path) -> Any:
        """Return the container at a path. The commit fails if its items change meanwhile, or those of one above."""
        containers = self.now.chain(path)
        if not containers:
            raise Outdated
        for container in containers:
            for obj in container, attribute(container, "_count"):
                if hasattr(obj, "_p_oid"):
                    obj._p_activate()
                    self.now.connection.readCurrent(obj)
        return containers[-1]

    def find_container(self) -> Path:
        oid, old_path = self.ancestors[-1]._p_oid, self.deletion.path[:-1]
        path = self.survey.paths.get(oid)
        if path is None or not (path == old_path or self.is_same_item(oid)):
            raise Refused(f"its container {join(old_path)} has been deleted too", "bring the container back first")
        if self.pin(path)._p_oid != oid:
            raise Outdated
        return path

    def find_aliases(self, path: Path) -> None:
        """Note the other paths that the item gets, because a container above it shares its contents."""
        for depth, container in enumerate(reversed(self.now.chain(path[:-1])), 1):
            if (tree := attribute(container, "_tree")) is not None:
                others = (other for other in self.survey.parts[tree._p_oid] if other != path[:-depth])
                self.shared.paths.update((*other, *path[-depth:]) for other in others)

    def check_name(self, container: Any, path: Path) -> None:
        hint = "choose another name with -as NAME"
        if child(aq_base(container), path[-1]) is not None:
            raise Refused(f"the name {join(path)} is taken", hint)
        # Plone reserves the names of some of its own objects, so only a new name must pass its rules.
        if path[-1] != self.deletion.path[-1] or hasattr(aq_base(container), path[-1]):
            try:
                checkValidId(container, path[-1])
                container._checkId(path[-1])
            except (BadRequest, ValueError) as error:
                raise Refused(f"the name {join(path)} is not allowed: {error}", hint) from None
        if path != self.deletion.path and ISite.providedBy(self.before.get(self.deletion.oid)):
            raise Refused("a site can return only to its own path, which its catalogs contain", "free that path first")

    def divide(self, members: dict[Path, bytes], new_path: Path) -> tuple[dict[Path, bytes], list[Path]]:
        """Return the members that can return, and the paths of those that have had a life of their own since."""
        kept: dict[Path, bytes] = {}
        left_out = []
        sharing: set[Path] = set()  # the members whose contents are live, and stay as they are now
        for path, oid in members.items():
            if kept and path[:-1] not in kept:
                continue
            if self.records.current(oid)[1] > self.survey.tid and oid not in self.survey.paths:
                raise Outdated
            live = oid in self.survey.paths and self.is_same_item(oid)
            if path[:-1] in sharing and live and self.still_holds(kept[path[:-1]], path[-1], oid):
                kept[path] = oid
                sharing.add(path)
                self.shared.items.add(oid)
                continue
            if live:
                self.losses.append(f"{join(path)} is at {join(self.survey.paths[oid])} now, and stays there")
            elif path[:-1] in sharing:
                self.losses.append(f"{join(path)} is no longer among the contents that its folder shares")
            elif self.records.changed_since(oid) and self.records.has_same_origin(oid):
                if self.still_holds(members[path[:-1]], path[-1], oid):
                    raise superseded(path)
                self.losses.append(f"{join(path)} was used elsewhere and deleted again; bring it back from there")
            else:
                kept[path] = oid
                if others := self.content_sharers(path, oid):
                    sharing.add(path)
                    self.shared.paths.update(others, [(*new_path, *path[len(self.deletion.path) :])])
                continue
            if path[:-1] not in sharing:
                left_out.append(path)
        return kept, left_out

    def still_holds(self, container: bytes, name: str, oid: bytes) -> bool:
        """Report whether the contents that a member had before the deletion include an item now."""
        tree = attribute(self.before.get(container), "_tree")
        holder = self.now.get(container if tree is None else tree._p_oid)
        if holder is None or not self.records.has_same_origin(holder._p_oid) and not self.sharers(holder._p_oid):
            return False
        return getattr(child(holder, name) if tree is None else holder.get(name), "_p_oid", None) == oid

    def content_sharers(self, path: Path, oid: bytes) -> list[Path]:
        """Return the live containers that have the same contents as a member, as Plone's assets folders do.

        Refuse if no live container has them, but they were changed through another deleted one.
        """
        old = self.before.connection.get(oid)
        if not is_container(old) or (tree := attribute(old, "_tree")) is None:
            return []
        others, counter = self.sharers(tree._p_oid), getattr(attribute(old, "_count"), "_p_oid", None)
        if not others and counter and self.records.current(counter)[1] > self.deletion.tid and self.records.has_same_origin(counter):
            states = (self.now.get(oid), old, self.after.get(oid))
            now, *past = ([(name, item._p_oid) for name, item in children(state)] for state in states)
            if states[0] is not None and now not in past:
                raise superseded(path)
        self.before.connection.cacheGC()
        return others

    def detach(self, oid: bytes, name: str) -> None:
        """Remove an item from a returning container without changing the item."""
        container = self.now.get(oid)
        if child(container, name) is None:
            return
        container._delOb(name)
        if not isinstance(container, BTREE_FOLDERS):
            container._objects = tuple(entry for entry in container._objects if entry["id"] != name)

    def attach(self, container: Any, name: str) -> None:
        """Put the item into its container, after the nearest of the items that preceded it."""
        item, old_name = self.now.get(self.deletion.oid), self.deletion.path[-1]
        if name != old_name:
            item._setId(name)
        item._p_changed = True
        order = list(self.ancestors[-1].objectIds())
        preceding = order[: order.index(old_name)] if old_name in order else order
        positions = {key: index for index, key in enumerate(container.objectIds())}
        position = next((positions[key] + 1 for key in reversed(preceding) if key in positions), 0)
        container._setOb(name, item)
        if not isinstance(aq_base(container), BTREE_FOLDERS):
            entries, entry = container._objects, {"id": name, "meta_type": getattr(item, "meta_type", None)}
            container._objects = (*entries[:position], entry, *entries[position:])
        elif old_name in order and hasattr(aq_base(container), "getOrdering"):
            container.moveObjectToPosition(name, position, suppress_events=True)


def superseded(path: Path) -> Refused:
    hint = "bring back the later deletion first; it may be that of another language, which shares these contents"
    return Refused(f"{join(path)} was changed after this deletion, and then deleted again", hint)
