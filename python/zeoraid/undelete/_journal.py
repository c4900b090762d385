"""Keeps the work that remains to be done in the root mapping of the item's database.

The entries consist of plain data and ZODB's own classes, so instances without this package can load
them. A step is a tuple: the name of a method of Site, the reference of the item that it applies to,
and the method's other arguments. A later version must still run the steps that this one has stored.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Optional, Tuple

from persistent.list import PersistentList
from persistent.mapping import PersistentMapping

from ._history import Database, Deletion
from ._tree import Path, attribute

UID, TRANSLATIONS = "_plone.uuid", "_plone.tg"  # attributes of content
JOB, WAITING = "zeoraid-undelete job ", "zeoraid-undelete waiting"
MOST_WAITING = 10_000  # steps; the oldest are dropped

Ref = Tuple[bytes, Optional[str]]  # an oid, and a UID because a pack can free the oid for another object
Step = Tuple[Any, ...]


def reference(item: Any) -> Ref:
    return item._p_oid, attribute(item, UID)


@dataclass
class Job:
    """The return of one deletion."""

    deletion: Deletion
    item: Ref
    path: Path
    items: int
    steps: Sequence[Step]
    losses: list[str]  # what cannot return
    withdrawn: list[str]  # the access that returns, although it was withdrawn after the deletion
    warnings: list[str]  # other access that is wider than that to the container
    hidden: int  # the steps up to the one that attaches the item
    done: int = 0
    failed: list[Step] = field(default_factory=list)  # a repeated command tries these again
    errors: list[str] = field(default_factory=list)  # and why they have failed
    lost_blobs: list[str] = field(default_factory=list)  # the losses that are blobs

    @property
    def attached(self) -> bool:
        return self.done >= self.hidden


class Journal:
    """Reads and writes the entries of one database, in the current transaction."""

    def __init__(self, database: Database) -> None:
        self.database, self.root = database, database.live.root()

    def key(self, deletion: Deletion) -> str:
        return f"{JOB}{deletion.tid.hex()} {deletion.oid.hex()}"

    def jobs(self) -> Iterator[Job]:
        for key in sorted(key for key in self.root if isinstance(key, str) and key.startswith(JOB)):
            yield self.read(self.root[key])

    def find(self, deletion: Deletion) -> Job | None:
        entry = self.root.get(self.key(deletion))
        return None if entry is None else self.read(entry)

    def read(self, entry: Any) -> Job:
        lists: dict[str, Any] = {name: list(entry[name]) for name in ("losses", "withdrawn", "warnings", "failed", "errors")}
        if "lost_blobs" in entry:
            lists["lost_blobs"] = list(entry["lost_blobs"])
        else:  # version 0.5.0 stored only the text
            lists["lost_blobs"] = [loss for loss in entry["losses"] if loss.startswith("the blob of ")]
        others = {name: entry[name] for name in ("item", "path", "items", "hidden", "done")}
        return Job(Deletion(self.database, *entry["deletion"]), steps=entry["steps"].data, **lists, **others)

    def add(self, job: Job, members: Sequence[tuple[Path, bytes]] = (), keep: Sequence[Any] = ()) -> None:
        """Store a job, and what it needs only until the item is attached.

        members are the returning items, by their paths below it. A pack must not remove the objects in keep.
        """
        gone = job.deletion
        self.root[self.key(gone)] = PersistentMapping(
            deletion=(gone.tid, gone.user, gone.oid, gone.path, gone.title, gone.items),
            steps=PersistentList(job.steps),
            members=PersistentList(members),
            keep=PersistentList(keep),
        )
        self.update(job)

    def update(self, job: Job) -> None:
        entry = self.root[self.key(job.deletion)]
        names = "item", "path", "items", "hidden", "done", "losses", "withdrawn", "warnings", "failed", "errors", "lost_blobs"
        entry.update({name: getattr(job, name) for name in names})
        if job.attached:
            entry.pop("members", None)
            entry.pop("keep", None)

    def members(self, job: Job) -> list[tuple[Path, bytes]]:
        return list(self.root[self.key(job.deletion)]["members"])

    def remove(self, job: Job) -> None:
        if self.key(job.deletion) in self.root:
            del self.root[self.key(job.deletion)]

    def postpone(self, steps: Sequence[tuple[Ref, Step]]) -> None:
        """Store steps, each with the item whose return it waits for."""
        if steps:
            self.set_waiting([*self.root.get(WAITING, ()), *steps][-MOST_WAITING:])

    def waiting(self, items: Collection[Ref]) -> list[Step]:
        return [step for item, step in self.root.get(WAITING, ()) if item in items]

    def release(self, steps: Sequence[Step]) -> None:
        """Remove those waiting steps that a job has taken over."""
        entries = list(self.root.get(WAITING, ()))
        kinds = {step[:2] for _, step in entries}
        taken = [step for step in steps if step[:2] in kinds]
        if len(rest := [entry for entry in entries if entry[1] not in taken]) < len(entries):
            self.set_waiting(rest)

    def set_waiting(self, entries: list[tuple[Ref, Step]]) -> None:
        if entries:
            self.root.setdefault(WAITING, PersistentList())[:] = entries
        else:
            del self.root[WAITING]
