"""Fits the transactions of a large return between those of the editors.

Two transactions that index text nearly always conflict, and the later one loses. So the command
keeps its own short, and starts them just after an editor's. Zope repeats a request that has lost
only three times, so the command also waits until such a request has succeeded.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

# In seconds:
FIRST, SHORTEST, LONGEST = 0.3, 0.1, 5.0  # the work in one transaction
BUSY = 10.0  # how long a site counts as busy after a commit
PAUSE = 1.0  # the wait for an editor's commit
RETRY = 10.0  # the wait for a request that has lost a conflict
SPREAD = 0.05  # between the commits of one transaction in several databases
POLL = 0.01

RETRIES = 3  # of a request


class Pace:
    def __init__(self, connection: Any) -> None:
        self.databases = list(connection.db().databases.values())
        self.seconds = FIRST
        self.busy_until = 0.0
        self.tids, self.conflicts = self.last_tids(), self.count_conflicts()

    @property
    def busy(self) -> bool:
        return time.monotonic() < self.busy_until

    def last_tids(self) -> list[bytes]:
        return [db.lastTransaction() for db in self.databases]

    def count_conflicts(self) -> int:
        """Return the number of conflicts that the servers report."""
        count = 0
        for db in self.databases:
            with suppress(Exception):  # only ZEO has this call, and the commit reports a lost connection
                count += db.storage.server_status()["conflicts"]
        return count

    def others_committed(self) -> bool:
        """Report whether another client has committed since the last call."""
        old, self.tids = self.tids, self.last_tids()
        if old != self.tids:
            self.note_editors()
        return old != self.tids

    def note_editors(self) -> None:
        if not self.busy:
            self.seconds = min(self.seconds, FIRST)
        self.busy_until = time.monotonic() + BUSY

    def deadline(self, attempt: int) -> float:
        """Return when a transaction should end. One that keeps failing gets ever shorter."""
        return time.monotonic() + self.seconds * 0.5 ** max(attempt - 2, 0)

    def committed(self) -> None:
        self.tids = self.last_tids()
        self.seconds = min(self.seconds * (1.1 if self.busy else 2), LONGEST)

    def conflicted(self) -> None:
        self.conflicts = self.count_conflicts()
        self.seconds = max(min(self.seconds, 3 * FIRST) * 0.75, SHORTEST)
        self.note_editors()

    def others_lost(self) -> bool:
        """Report whether another client has lost a conflict since the last call."""
        old, self.conflicts = self.conflicts, self.count_conflicts()
        if self.conflicts > old:
            self.seconds = max(self.seconds * 0.85, min(self.seconds, FIRST))
            self.note_editors()
        return self.conflicts > old

    def wait(self, prepare: Callable[[], bool]) -> None:
        """Return when the next transaction should start. prepare does some of its work, and reports if there was any."""
        succeeded = self.others_committed()
        lost = self.others_lost() and not succeeded
        for _ in range(RETRIES) if self.busy else ():
            deadline = time.monotonic() + (RETRY if lost else PAUSE)
            while time.monotonic() < deadline:
                if not prepare():
                    time.sleep(POLL)
                if self.others_committed():
                    time.sleep(SPREAD * (len(self.databases) > 1))
                    self.others_committed()
                    self.others_lost()
                    return
            if not (lost := self.others_lost()):
                return
