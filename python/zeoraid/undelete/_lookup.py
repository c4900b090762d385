"""Decides from the history which deletions the arguments mean, and suggests some if an address means none."""

from __future__ import annotations

import heapq
import re
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from itertools import islice
from typing import Any

from ZODB.utils import u64, z64

from ._address import readings
from ._history import (
    SOURCE_HINT,
    Database,
    Deletion,
    Search,
    at_path,
    contents_of,
    following,
    in_transaction,
    newest,
    occupants,
    revisions,
)
from ._journal import UID, Journal
from ._text import Refused
from ._tree import Path, attribute, is_container, join, split

SUGGESTED = 5
SEARCHED = 5000  # the newest records, among which deletions in any container are suggested
REVISIONS, REMOVALS = 500, 20  # those of one container, among which older deletions are suggested


def deletion_of(sources: list[Database], path: Path) -> Deletion | None:
    return newest(at_path(database, path) for database in sources)


def deleted_container(sources: list[Database], path: Path) -> Path | None:
    for above in (path[:n] for n in range(len(path) - 1, 1, -1)):
        if (gone := deletion_of(sources, above)) and not gone.database.now().holds(above, gone.oid):
            return above
    return None


def resolve(sources: list[Database], text: str) -> Path | None:
    """Return the path that an address means, or None if no item has had any of its readings.

    The end of an address counts as a view only if it was never the name of an item.
    """
    for group in readings(text, [database.now() for database in sources]):
        known = [path for path in group if any(any(occupants(database, path)) for database in sources)]
        if len(known) > 1:
            return choose(sources, text, {path: group[path] for path in known})
        if known:
            return known[0]
    return None


def choose(sources: list[Database], text: str, depths: dict[Path, int]) -> Path:
    """Return the one reading that can be meant. A live item is a rival too, unless it is only in a subsite."""
    rivals: dict[object, tuple[Path, bool]] = {}
    for path, depth in depths.items():
        deletion = deletion_of(sources, path)
        deleted = bool(deletion or deleted_container(sources, path))
        if deleted or depth == min(depths.values()):
            # One item can have several paths.
            rivals.setdefault((deletion.tid, deletion.oid) if deletion else path, (path, deleted))
    if len(rivals) > 1 and any(deleted for _, deleted in rivals.values()):
        paths = ", ".join(join(path) + " (not deleted)" * (not deleted) for path, deleted in rivals.values())
        raise Refused(f"{text} is ambiguous: it can mean {paths}", "give one of these paths")
    return next(iter(rivals.values()))[0]


def removals(database: Database, container: Any) -> Iterator[bytes]:
    """Yield the tids at which a container has shrunk, newest first."""
    counter = attribute(container, "_count")
    oid = getattr(counter, "_p_oid", None) or container._p_oid

    def size(tid: bytes) -> int:
        with database.before(tid) as tree:
            found = tree.get(oid)
            return 0 if found is None else len(found._objects) if is_container(found) else int(found())

    return (tid for tid in islice(revisions(database, oid), REVISIONS) if size(following(tid)) < size(tid))


def neighbors(database: Database, paths: list[Path]) -> Iterator[Deletion]:
    """Yield deletions from the live containers that the longest parts of the paths lead to."""
    tree = database.now()
    chains = [next(filter(None, (tree.chain(path[:n]) for n in range(len(path), 0, -1))), []) for path in paths]
    depth = max(map(len, chains), default=0)
    # A path can also denote a folder whose default page was deleted.
    ends = {item._p_oid: item for chain in chains if len(chain) == depth for item in chain[-1:] if is_container(item)}
    for tid in {tid for container in ends.values() for tid in islice(removals(database, container), REMOVALS)}:
        yield from in_transaction(database, tid)


def with_uid(sources: list[Database], text: str) -> Deletion | None:
    """Return the newest deletion of the item to which a resolveuid link leads."""
    if not (match := re.search(r"(?:^|/)resolveuid/([0-9a-f]{32})", text, re.IGNORECASE)):
        return None
    searches = [Search(database, budget=SEARCHED) for database in sources]
    for deletion in heapq.merge(*searches, key=lambda deletion: deletion.tid, reverse=True):
        with deletion.database.before(deletion.tid) as before:
            for path, oid in contents_of(deletion).items():
                if attribute(before.get(oid), UID) != match[1]:
                    continue
                if oid != deletion.oid:
                    raise Refused(f"found no deletion of {join(path)}", f"its container {join(deletion.path)} was deleted; bring that back")
                return deletion
    raise Refused(f"found no recent deletion of an item with the UID {match[1]}", "without a path, the command lists the deletions")


def not_found(sources: list[Database], text: str, meant: Path | None) -> Refused:
    """Return the refusal for an address without a deletion. meant is the result of resolve."""
    trees = [database.now() for database in sources]
    message = f"found no deletion of {join(meant) if meant else text}"
    paths = [meant] if meant else [path for group in readings(text, trees)[-1:] for path in group]
    for path in paths:
        if above := deleted_container(sources, path):
            return Refused(message, f"its container {join(above)} was deleted; bring that back")
    former = {oid for database in sources for oid, _ in occupants(database, meant)} if meant else set()

    def likeness(deletion: Deletion) -> float:
        def ratio(a: str, b: str) -> float:
            return SequenceMatcher(None, a.lower(), b.lower()).ratio()

        scores = (ratio(path[-1], deletion.path[-1]) + ratio(join(path), join(deletion.path)) for path in paths)
        return max(scores, default=0) + 2 * (deletion.oid in former)  # it was moved or renamed first

    searches = [Search(database, budget=SEARCHED) for database in sources if paths]
    found = [deletion for search in searches for deletion in search]
    found += [deletion for search in searches if search.stopped for deletion in neighbors(search.database, paths)]
    gone = [deletion for deletion in found if not deletion.database.now().holds(deletion.path, deletion.oid)]
    nearest = list(dict.fromkeys(join(deletion.path) for deletion in sorted(gone, key=likeness, reverse=True)))
    hints = []
    if meant:
        hints.append("that item exists" if any(tree.chain(meant) for tree in trees) else "that item was moved, renamed or checked in")
    if nearest:
        hints.append(f"the nearest deletions are {', '.join(nearest[:SUGGESTED])}")
    hints.append("without a path, the command lists the deletions")
    if any(search.packed or search.stopped for search in searches):
        hints.append(SOURCE_HINT)
    return Refused(message, "; ".join(hints))


def selected(sources: list[Database], paths: Sequence[str | None], tid: bytes | None, oid: bytes | None) -> list[Deletion]:
    """Return the selected deletions, newest first. In that order, each finds the site as it left it."""
    chosen = {}
    for path in paths or [None]:
        try:
            found = select(sources, path, tid, oid)
        except Refused:  # an incomplete return needs no history, which a pack may have removed
            meant = {reading for group in readings(path, [database.now() for database in sources]) for reading in group} if path else None
            jobs = (job for database in sources for job in Journal(database).jobs() if meant is None or meant & {job.path, job.deletion.path})
            found = [job.deletion for job in jobs if tid in (None, job.deletion.tid) and oid in (None, job.deletion.oid)]
            if not found:
                raise
        chosen.update({(sources.index(gone.database), -u64(gone.tid), gone.path): gone for gone in found})
    together: dict[int, set[bytes]] = {}
    for (number, _, _), gone in chosen.items() if len(chosen) > 1 else ():
        gone.together = together.setdefault(number, set())
        together[number].update(contents_of(gone).values())
    return [chosen[key] for key in sorted(chosen)]


def select(sources: list[Database], path: str | None, tid: bytes | None, oid: bytes | None) -> list[Deletion]:
    """Return the matching deletions of a transaction, or else the newest deletion of a path or an oid.

    path can also be an address from a browser. If it is the exact path of a deletion, it has no other meaning.
    """
    if tid:
        found = [deletion for database in sources for deletion in in_transaction(database, tid)]
        if not found:
            raise Refused(f"found no deletion in transaction {tid.hex()}", SOURCE_HINT)
        chosen = [deletion for deletion in found if oid in (None, deletion.oid)]
        if path is not None:
            meant = split(path) if any(deletion.path == split(path) for deletion in found) else resolve(sources, path)
            chosen = [deletion for deletion in chosen if deletion.path == meant]
        if not chosen:
            others = ", ".join(join(deletion.path) for deletion in found[:10])
            others += f" and {len(found) - 10} more" * (len(found) > 10)
            raise Refused(f"transaction {tid.hex()} did not delete that object", f"it deleted {others}")
        return chosen
    if path is None:
        if deletion := newest((Search(database) for database in sources), oid):
            return [deletion]
        hint = f"without -oid, the command lists the deletions; {SOURCE_HINT}"
        raise Refused(f"found no deletion of object {(oid or z64).hex()}", hint)
    if deletion := newest((at_path(database, split(path)) for database in sources), oid):
        return [deletion]
    if (deletion := with_uid(sources, path)) and oid in (None, deletion.oid):
        return [deletion]
    meant = resolve(sources, path)
    if meant and (deletion := newest((at_path(database, meant) for database in sources), oid)):
        return [deletion]
    raise not_found(sources, path, meant)
