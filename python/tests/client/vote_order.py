"""Two applications commit to a cluster and to runzeo, both with the storage name 1; see python_client_test.go.

The arguments are the addresses of one host, of runzeo, and of another host, in ascending order.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import sys
import threading
import unittest
from typing import Any

import transaction
import ZEO
import ZODB
from BTrees.Length import Length
from client_rig import DEADLINE, Case

LOW, MIDDLE, HIGH = (("127.0.0.1", int(address.rpartition(":")[2])) for address in sys.argv[1:])


class VoteOrder(Case):
    def setUp(self) -> None:
        super().setUp()
        _, stop = ZEO.server(path="runzeo.fs", port=MIDDLE)
        self.addCleanup(stop)

    def test_applications_on_different_hosts_do_not_deadlock(self) -> None:
        for address in LOW, MIDDLE:
            with self.db(address).transaction() as connection:
                connection.root()["count"] = Length()
        # If the first votes are in different databases, both arrive here, and then block each other.
        first_votes = threading.Barrier(2)

        def commit(dbs: list[ZODB.DB]) -> None:
            manager = transaction.TransactionManager()
            for db in dbs:
                db.open(manager).root()["count"].change(1)
            manager.commit()

        def application(host: tuple[str, int]) -> list[ZODB.DB]:
            storages = [self.open(address, server_sync=True) for address in (host, MIDDLE)]
            dbs = [ZODB.DB(storage) for storage in storages]
            first = min(storages, key=lambda storage: storage.sortKey())

            def vote(txn: Any, vote: Any = first.tpc_vote) -> Any:
                result = vote(txn)
                with contextlib.suppress(threading.BrokenBarrierError):
                    first_votes.wait(0.5)
                return result

            first.tpc_vote = vote
            return dbs

        pool = concurrent.futures.ThreadPoolExecutor(2)
        for result in [pool.submit(commit, dbs) for dbs in [application(LOW), application(HIGH)]]:
            result.result(DEADLINE / 3)

    def test_every_path_gives_the_same_order(self) -> None:
        proxies = [self.proxy(LOW, HIGH, cache=cache).address for cache in (False, True)]
        keys = {self.open(address).sortKey().split(")")[0] for address in (LOW, HIGH, [HIGH, LOW], *proxies)}
        self.assertEqual(len(keys), 1, keys)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], warnings="ignore")
