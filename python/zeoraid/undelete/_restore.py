"""Decides what belongs to a deleted item, restores its records, and plans the rest of its return."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from Acquisition import aq_chain
from ZODB.serialize import referencesf
from zope.component.hooks import site as current_site
from zope.component.interfaces import ISite

from ._history import Deletion
from ._journal import Job, Journal, Step
from ._plan import Members, Plan, in_order
from ._progress import Progress
from ._records import EXPORT_HINT, Records, describe
from ._site import check_name, wrapped
from ._survey import Outdated, Survey, pin
from ._text import AlreadyBack, Refused
from ._traces import Traces
from ._tree import Path, Tree, attribute, child, children, is_container, join, optional


@contextmanager
def site_of(container: Any) -> Iterator[None]:
    """Make the utilities and the browser layers of a container's site available."""
    site = next(filter(ISite.providedBy, aq_chain(container)), None)
    with current_site(site):
        if site is not None and (mark := optional("plone.browserlayer.layer", "mark_layer")):
            mark(site, optional("zope.traversing.interfaces", "BeforeTraverseEvent")(site, container.REQUEST))
        yield


class Attempt:
    """The start of a return, in the current transaction. It changes nothing that the site shows."""

    def __init__(self, deletion: Deletion, before: Tree, after: Tree, survey: Survey, allow_missing_blobs: bool) -> None:
        self.deletion, self.before, self.after, self.survey = deletion, before, after, survey
        self.now = deletion.database.now()
        self.records = Records(deletion.database, deletion.tid, self.in_use, allow_missing_blobs)
        self.losses = self.records.losses
        self.ancestors = before.chain(deletion.path[:-1])
        self.above: set[bytes] = set()
        self.members = Members()
        self.keep = [deletion.oid]  # the restored objects to which nothing refers yet

    def run(self, app: Any, contents: dict[Path, bytes], name: str, traces: Traces, progress: Progress) -> Job:
        self.above = self.surroundings(set(contents.values()))
        self.check_item(traces)
        container = wrapped(app, self.find_container()[1:])
        path = (*container.getPhysicalPath(), name)
        check_name(container, name, self.deletion.path[-1])
        if path != self.deletion.path and ISite.providedBy(self.before.get(self.deletion.oid)):
            raise Refused("a site can return only to its own path, which its catalogs contain", "free that path first")
        self.divide(contents)
        self.members.aliases = list(self.survey.aliases(self.now, path))
        kept = self.members.kept
        with site_of(container):
            plan = Plan(self.deletion, self.before, self.after, self.records, container, path, self.members)
            plan.check()
            self.records.paths = {oid: join(old_path) for old_path, oid in kept.items()}
            self.records.restore(kept.values(), count=lambda done: progress.show("reading", done, len(kept)))
            for done, (old_path, oid) in enumerate(kept.items()):
                progress.show("reading versions", done, len(kept))
                plan.restore_versions(old_path, oid)
                self.before.connection.cacheGC()
            steps: list[Step] = []
            for step in plan.steps(traces.items):
                steps += [step] * (step[1][0] not in plan.broken)
                progress.show("planning steps", len(steps))
            steps = self.completed(steps, plan)
        self.keep += plan.relations.keep
        hidden = 1 + next(number for number, step in enumerate(steps) if step[0] == "attach")
        return Job(self.deletion, plan.refs[self.deletion.oid], path, len(kept), steps, self.losses, plan.withdrawn, plan.warnings, hidden)

    def completed(self, steps: list[Step], plan: Plan) -> list[Step]:
        """Add the steps that other returns have left for these items, and those that update the catalog for the rest."""
        journal, members = Journal(self.deletion.database), set(plan.refs.values())
        dated = {step[1] for step in steps if step[0] == "revert"} - members
        steps += journal.waiting(members) + [step for step in journal.waiting(dated) if step[0] == "revert"]
        if plan.catalog is not None:
            changed = [step[1] for step in steps if step[0] in ("attach", "refill", "relate", "revert", "link")]
            steps += [("refresh", item) for item in dict.fromkeys(changed) if item not in members]
        return in_order(steps)

    def returning(self) -> list[tuple[Path, bytes]]:
        """Return the members that have no path now, by their paths below the item."""
        return [(path[len(self.deletion.path) :], oid) for path, oid in self.members.kept.items() if oid not in self.members.shared]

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

    def check_item(self, traces: Traces) -> None:
        oid, path = self.deletion.oid, join(self.deletion.path)
        if (place := self.survey.path(self.now, oid)) and self.is_same_item(oid):
            raise AlreadyBack(f"{path} is already back, at {join(place)}")
        if self.records.current(oid)[1] > self.survey.tid:
            raise Outdated
        if holder := traces.bin_of(oid, [obj._p_oid for obj in self.ancestors]):
            hint = "restore it there, or remove it there and repeat the command"
            raise Refused(f"a recycle bin still holds {path}; it belongs to {holder}", hint)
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
        holders = [pin(self.now, path) for path in paths]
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

    def find_container(self) -> Path:
        oid, old_path = self.ancestors[-1]._p_oid, self.deletion.path[:-1]
        path = self.survey.path(self.now, oid)
        if path is None or not (path == old_path or self.is_same_item(oid)):
            raise Refused(f"its container {join(old_path)} has been deleted too", "bring the container back first")
        if pin(self.now, path)._p_oid != oid:
            raise Outdated
        return path

    def divide(self, contents: dict[Path, bytes]) -> None:
        """Sort the contents into those that can return, and those that have had a life of their own since."""
        members, kept = self.members, self.members.kept
        sharing: set[Path] = set()  # the members whose contents are live, and stay as they are now
        for path, oid in contents.items():
            if kept and path[:-1] not in kept:
                if path[:-1] in members.gone:
                    members.gone[path] = oid
                    members.shared.add(oid)
                continue
            if self.records.current(oid)[1] > self.survey.tid and oid not in self.survey.items:
                raise Outdated
            live = oid in self.survey.items and self.is_same_item(oid)
            if path[:-1] in sharing and live and self.still_holds(kept[path[:-1]], path[-1], oid):
                kept[path] = oid
                sharing.add(path)
                members.shared.add(oid)
                continue
            if live:
                self.losses.append(f"{join(path)} is at {join(self.survey.path(self.now, oid) or ())} now, and stays there")
            elif path[:-1] in sharing:
                self.losses.append(f"{join(path)} is no longer among the contents that its folder shares")
            elif self.records.changed_since(oid) and self.records.has_same_origin(oid):
                if self.still_holds(contents[path[:-1]], path[-1], oid):
                    raise superseded(path)
                self.losses.append(f"{join(path)} was used elsewhere and deleted again; bring it back from there")
            else:
                kept[path] = oid
                if others := self.content_sharers(path, oid):
                    sharing.add(path)
                    members.sharers += others[:1]
                continue
            if path[:-1] in sharing:
                members.gone[path] = oid
                members.shared.add(oid)
            else:
                members.left_out.append((contents[path[:-1]], path[-1]))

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


def superseded(path: Path) -> Refused:
    hint = "bring back the later deletion first; it may be that of another language, which shares these contents"
    return Refused(f"{join(path)} was changed after this deletion, and then deleted again", hint)
