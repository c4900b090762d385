"""Compares a site in which deletions were taken back with a twin in which they never happened.

Both get the same random operations, except for those deletions. RAIDSTORAGE_UNDELETE_HISTORIES sets
the number of seeds, and RAIDSTORAGE_SEED selects one.
"""

from __future__ import annotations

import base64
import io
import logging
import os
import random
import re
import unittest
from collections import Counter
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from typing import Any

import transaction
from AccessControl.SecurityManagement import noSecurityManager
from fixtures import DIR, difference, start
from twin_operations import Editor, Operation, populate
from twin_state import (
    LINKS,
    Item,
    State,
    items,
    named_paths,
    parent,
    read,
    refreshed,
    within,
)
from twin_world import World, install, moment
from zeoraid.undelete import main

SAMPLE = 14
DATES = "rest modified", "index modified", "index Date", "metadata modified", "metadata ModificationDate", "metadata Date"
ORIGINAL = DIR / "original"
# The lines that name a path without reporting a loss: a deletion, its return, and a warning about access.
NO_REPORT = re.compile(r"^[0-9a-f]{16}  |items? returned to |warning:")


class History:
    """One seed's operations on the real site and on its twin."""

    def __init__(self, seed: int, real: World, twin: World) -> None:
        self.random, self.real, self.twin = random.Random(seed), real, twin
        self.step = 100
        self.log: list[str] = []
        self.faults: list[str] = []
        self.deleted: list[Item] = []  # in the real site only
        self.known: dict[str, Item] = {}  # by every path that they have had
        self.reports: list[set[str]] = []  # for each reported line, the identities that it names
        self.reordered: set[str] = set()  # the containers whose order an editor set while something was deleted
        self.away: set[str] = set()  # the identities of the selected items
        self.carried: set[str] = set()  # the items whose container an editor moved while they were deleted
        self.quiet = True  # no editor has worked while something was deleted
        self.present = self.look()

    def look(self) -> dict[str, Item]:
        present = items(self.real)
        self.known.update({**items(self.twin), **present})
        return present

    def run(self) -> str:
        """Return "exact" or "reported", and leave in faults what is wrong."""
        for _ in range(self.random.randint(0, 6)):
            self.edit()
        busy = self.random.random() < 0.7
        for _ in range(self.random.choice([1, 1, 2, 2, 3])):
            self.delete()
            for _ in range(self.random.randint(0, 3) * busy):
                self.edit()
        # Plone cancels a check-out when either side is deleted. Otherwise a quiet site has no reason for a loss.
        # A deletion also makes Plone align language-independent fields that differ. Taking that back would remove live relations.
        aligned = not any("'sponsor'" in line or "'translation_of'" in line for line in self.log)
        lossless = self.quiet and aligned and not any(item.working_copy for item in self.known.values())
        self.undelete()
        self.compare()
        if lossless and self.reports:
            self.faults.append("the command reported a loss, although only the deletions had happened")
        return "reported" if self.reports else "exact"

    def note(self, operation: Operation, remark: str = "") -> None:
        text = f"{self.step} {operation.method} {operation.path} {operation.body or ''}"
        paths = {item.uid: item.path for item in self.present.values()}
        text = re.sub(r"'blocks': .*?resolveuid/([\w-]+).*?resolveuid/([\w-]+).*'teaser'\]\}", r"link: \1, teaser: \2", text)
        self.log.append(re.sub(r"[0-9a-f]{32}(-\w\w)?", lambda uid: paths.get(uid[0], uid[0]), text) + remark)

    def edit(self) -> None:
        """Apply an operation to both sites, or to neither if one rejects it."""
        self.step += 1
        if not any(item.kind == "LRF" for item in self.present.values()):  # an editor has nowhere to work
            return
        operation, before = Editor(self.random, self.present, self.step).any(), self.twin.db.lastTransaction()
        old_paths = set(items(self.twin))
        if operation.apply(self.twin, self.step):
            assert self.twin.db.lastTransaction() == before
            return
        if error := operation.apply(self.real, self.step):
            assert self.deleted, f"only one of two equal sites rejects {operation}: {error}"
            if self.twin.db.lastTransaction() != before:
                self.twin.db.undo(base64.b64encode(self.twin.db.lastTransaction()))
                transaction.commit()
            return
        self.note(operation)
        if self.deleted:
            self.quiet = False
            if operation.method == "PATCH" and "ordering" in (operation.body or ()):
                self.reordered.add(self.present[operation.path].identity)
        self.present = self.look()
        live = {item.identity for item in self.present.values()}
        self.carried.update({item.identity for path, item in items(self.twin).items() if path not in old_paths} - live)

    def delete(self) -> None:
        self.step += 1
        try:
            operation, selected = Editor(self.random, self.present, self.step).mistake()
        except IndexError:  # nothing is left
            return
        if operation.apply(self.real, self.step) is None:
            self.note(operation, "  <- not in the twin")
            self.deleted += selected
            self.away.update(item.identity for item in selected)
            self.present = self.look()

    def undelete(self) -> None:
        """Name the deletions in random order, in one command or in one each.

        A single deletion may be refused until another is back. In the end, only those may be left whose
        items the twin has lost too, with a container that was deleted in both sites.
        """
        self.random.shuffle(self.deleted)
        together = self.random.random() < 0.5
        while self.deleted:
            count = len(self.deleted)
            for group in [list(self.deleted)] if together else [[item] for item in self.deleted]:
                self.call(group)
            if together or len(self.deleted) == count:
                break
        kept = {item.identity for item in items(self.twin).values()}
        self.faults += [f"{item.path} has not returned" for item in self.deleted if item.identity in kept]

    def call(self, group: list[Item]) -> None:
        self.step += 1
        tid, before = self.real.db.lastTransaction(), {item.identity for item in self.present.values()}
        paths, old_paths = [item.path for item in group], set(self.present)
        stdout, stderr = io.StringIO(), io.StringIO()
        with self.real.served(), moment(self.step), redirect_stdout(stdout), redirect_stderr(stderr):
            status = main([*paths, "-yes", "-allow-withdrawn-access"])  # an editor may have ended the sharing of a folder
        noSecurityManager()
        out = stdout.getvalue() + stderr.getvalue()
        self.log += [f"{self.step} zeoraid-undelete {' '.join(paths)} -yes: status {status}", *(f"      {line}" for line in out.splitlines())]
        self.present = self.look()
        returned = {item.identity for item in self.present.values()} - before
        missing = [item for item in group if item.identity not in returned | before]
        self.deleted = [item for item in self.deleted if item not in group or item in missing]
        if "Traceback" in out:
            self.faults.append("the command crashed")
        if status == 3 and missing == group and self.real.db.lastTransaction() != tid:
            self.faults.append("the command refused, but changed the database")
        if (status == 3) != bool(missing):
            self.faults.append(f"the status is {status}, and {len(missing)} of the items are missing")
        # What was reported about a missing item is outdated when that returns, and must be reported again.
        back = {item.identity for path, item in self.present.items() if path not in old_paths}  # perhaps at a second path
        self.reports = [named for named in self.reports if not named & back]
        # Progress and refusals excuse nothing. Beside a refusal, other items may have returned with losses.
        lines = [line for line in stdout.getvalue().splitlines() if not NO_REPORT.search(line)]
        for line in lines if status else ():
            if named := {self.known[path].identity for path in named_paths(line) if path in self.known}:
                self.reports.append(named)

    def identity(self, path: str) -> str:
        """Return the identity of the item at a path. A comment counts as its page."""
        item = self.known.get(path.partition("/++conversation++")[0])
        return item.identity if item else path

    def comparable(self, path: str, name: str, state: State, other: State) -> Any:
        value = state.get(path, {}).get(name)
        if name in ("order", "rest items") and value:
            # An item that only one site has is a difference at its own path. After an editor has changed
            # the order, the real site cannot determine where a deleted item would have ended up.
            unplaced = self.away if self.identity(path) in self.reordered else ()
            return [child for child in value if "exists" in other.get(child, ()) and self.identity(child) not in unplaced]
        if name in DATES and self.identity(path) in self.carried:
            return None  # Plone sets the date of everything in a container that moves, but nothing in it has changed
        if name in ("rest next_item", "rest previous_item") and self.identity(parent(path)) in self.reordered:
            return None
        return value

    def compare(self) -> None:
        with moment(self.step + 1):
            real, twin = read(self.real), read(self.twin)
            differences = [
                (path, name, expected, got)
                for path in sorted({*real, *twin})
                for name in sorted({*real.get(path, ()), *twin.get(path, ())})
                if (expected := self.comparable(path, name, twin, real)) != (got := self.comparable(path, name, real, twin))
            ]
            fresh = refreshed(self.twin, sorted({path for path, *_ in differences}))
        reported = set().union(*self.reports)
        lone = [path for path, name, *_ in differences if name == "exists"]
        for path, name, expected, got in differences:
            # Plone does not update every catalog entry and link relation that an operation outdates.
            # The real site may have exactly the value that the twin gets when it is brought up to date.
            if name in fresh.get(path, ()) and fresh[path][name] == got:
                continue
            # A deletion recomputes the link relations of a page, so each one may match the stored or the refreshed twin.
            if name == LINKS:
                stale, new = set(expected or ()), set(fresh.get(path, {}).get(name) or ())
                if stale & new <= set(got or ()) <= stale | new:
                    continue
            if self.identity(path) in reported or any(within(path, top) and (path, name) != (top, "exists") for top in lone):
                continue
            if name.startswith(("index ", "metadata ")) and None in (expected, got):
                if name == "index path":
                    self.faults.append(f"{path} is {'missing from' if got is None else 'only in'} the real site's catalog")
                continue
            self.faults.append(difference(f"{path} {name}:", expected, got)[:400])


class Twin(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        start()
        cls.addClassCleanup(logging.disable, logging.root.manager.disable)
        logging.disable(logging.ERROR)  # Zope logs each operation that it rejects
        world = World(ORIGINAL)
        try:
            install(world)
            populate(world)
        finally:
            world.db.close()

    def test_every_difference_from_the_twin_is_reported(self) -> None:
        one, count = os.environ.get("RAIDSTORAGE_SEED"), int(os.environ.get("RAIDSTORAGE_UNDELETE_HISTORIES", SAMPLE))
        seeds = [int(one)] if one else range(1, count + 1)
        outcomes: Counter[str] = Counter()
        for seed in seeds:
            with self.subTest(RAIDSTORAGE_SEED=seed), ExitStack() as stack:
                real, twin = World(DIR / "real", ORIGINAL), World(DIR / "twin", ORIGINAL)
                stack.callback(real.remove)
                stack.callback(twin.remove)
                history = History(seed, real, twin)
                try:
                    outcomes[history.run()] += 1
                except Exception as error:
                    error.add_note("\n".join(history.log))
                    raise
                if history.faults:
                    self.fail("\n".join(["", *history.log, "faults (- twin, + real site):", *history.faults]))
        if len(seeds) >= SAMPLE:
            self.assertGreaterEqual(outcomes["exact"], len(seeds) / 3, "too many histories end with a reported loss")
