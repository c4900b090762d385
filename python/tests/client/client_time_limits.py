"""Real signals, which reach points of the interpreter that the profiler in client_tests.py cannot."""

from __future__ import annotations

import faulthandler
import random
import signal
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import ZODB
from client_rig import DEADLINE, Case, snapshot
from client_tests import TimeLimit, raiser
from ZODB.utils import z64


class TimeLimits(Case):
    def setUp(self) -> None:
        super().setUp()
        self.server = self.serve()
        self.writer = self.fill(self.server.address, count=1)
        self.addCleanup(signal.signal, signal.SIGALRM, signal.getsignal(signal.SIGALRM))

    def tearDown(self) -> None:
        faulthandler.cancel_dump_traceback_later()
        super().tearDown()

    def interrupt(self, db: ZODB.DB, action: Callable[[], object]) -> None:
        """Ends action with many time limits. The client must then still commit, and see other commits."""
        faulthandler.dump_traceback_later(2 * DEADLINE, exit=True)  # a held lock would also block the cleanup
        delays = random.Random(1)
        for _ in range(500):
            try:
                signal.signal(signal.SIGALRM, raiser(TimeLimit()))  # the previous alarm may arrive only now
                signal.setitimer(signal.ITIMER_REAL, delays.uniform(0.0001, 0.0005))
                while signal.getitimer(signal.ITIMER_REAL)[0]:  # a finalizer can discard the exception
                    action()
                signal.signal(signal.SIGALRM, lambda *_: None)
            except TimeLimit:
                pass
        with self.writer.transaction() as connection:
            connection.root()["tasks"] = 1

        def commit() -> None:
            db.storage.ping()
            with db.transaction() as connection:
                connection.root()["tasks"] += 1

        with ThreadPoolExecutor(1) as other:  # this thread could take a reentrant lock that it has left held
            other.submit(commit).result()

    def test_in_loads_from_the_cache_file(self) -> None:
        storage = self.open(self.server.address)
        db, before = ZODB.DB(storage), snapshot(storage)
        storage._cache.write_back()
        self.interrupt(db, lambda: storage.loadBefore(z64, before))

    def test_in_loads_from_the_server(self) -> None:
        storage = self.open(self.server.address, cache_size=0)
        db, before = ZODB.DB(storage), snapshot(storage)
        self.interrupt(db, lambda: storage.loadBefore(z64, before))

    def test_at_the_end_of_commits(self) -> None:
        storage = self.open(self.server.address)
        self.interrupt(ZODB.DB(storage), lambda: storage._commit_lock.release(self))

    def test_at_the_start_of_transactions(self) -> None:
        db = ZODB.DB(self.open(self.server.address))
        self.interrupt(db, db._mvcc_storage.new_instance().poll_invalidations)


if __name__ == "__main__":
    unittest.main()
