"""Tests of zeoraid.client in a process that gevent has patched. client_tests.py runs them.

Under gevent, asyncio allows only one ZEO client at a time.
"""

from __future__ import annotations

from gevent import monkey

monkey.patch_all()

import errno
import os
import shutil
import unittest
from collections.abc import Callable

import gevent
from client_rig import DEADLINE, Case, assign, snapshot, values, wait_until
from client_tests import TIMEOUT, TLS_SECTION, tls_context
from zeoraid.client import ClientStorage
from ZODB.utils import z64


class Patched(Case):
    def fill(self, address: object, **options: object) -> None:
        super().fill(address, **options).close()

    def hang(self, action: Callable[[ClientStorage], object]) -> None:
        """Stops the server of a new client, calls action, and waits until the client has reached the next server."""
        first = self.serve()
        self.fill(first.address)
        os.mkdir("second")
        shutil.copy("data/Data.fs", "second")
        second = self.relay(self.serve(data="second").address)
        second.hold_new = True
        storage = self.open([first.address, second.address], server_timeout=TIMEOUT, cache_size=0)
        wait_until(lambda: second.links)
        second.hold_new = False
        action(storage)
        first.hang()
        gevent.spawn(action, storage).get(timeout=DEADLINE)
        wait_until(lambda: str(second.address[1]) in storage._server_addr)

    def test_idle_client_leaves_a_hung_server(self) -> None:
        self.hang(lambda storage: None)

    def test_load_moves_from_a_hung_server_to_the_next(self) -> None:
        self.hang(lambda storage: self.assertIsNotNone(storage.loadBefore(z64, snapshot(storage))))

    def test_load_leaves_a_silent_channel(self) -> None:
        server = self.serve(zeo=TLS_SECTION)
        self.fill(server.address, ssl=tls_context())
        relay = self.relay(server.address)
        db = self.db(relay.address, server_timeout=1, ssl=tls_context())
        db.storage._cache.clear()
        relay.links[1].flowing.clear()
        self.assertEqual(gevent.spawn(values, db).get(timeout=DEADLINE), [0] * 20)
        self.assertEqual(db.storage.read_ahead_stats()["failures"], 1)

    def test_load_survives_a_refused_channel(self) -> None:
        server = self.serve()
        self.fill(server.address)
        relay = self.relay(server.address)
        storage = self.open(relay.address)
        relay.listener.close()
        self.assertIsNotNone(storage.loadBefore(z64, snapshot(storage)))
        self.assertEqual(storage.read_ahead_stats()["failures"], 1)

    def test_timeouts_reach_the_caller(self) -> None:
        for context in None, tls_context():
            server = self.serve(zeo=TLS_SECTION if context else "", data=f"tls-{bool(context)}")
            self.fill(server.address, ssl=context)
            relay = self.relay(server.address)
            storage = self.open(relay.address, cache_size=0, ssl=context)
            for error in None, TimeoutError("timed out"), OSError(errno.ETIMEDOUT, "time limit"), ValueError("time limit"):
                self.assertIsNotNone(storage.loadBefore(z64, snapshot(storage)))
                relay.links[-1].flowing.clear()
                with self.assertRaises(type(error) if error else gevent.Timeout), gevent.Timeout(0.01, error):
                    storage.loadBefore(z64, snapshot(storage))
            self.assertEqual(storage.read_ahead_stats()["failures"], 0)
            storage.close()

    def test_greenlets_commit_in_turn(self) -> None:
        server = self.serve()
        self.fill(server.address)
        db = self.db(server.address)

        def create() -> None:
            with db.transaction() as connection:
                connection.add(type(connection.root())())

        gevent.joinall([gevent.spawn(create) for _ in range(5)], timeout=DEADLINE, raise_error=True)
        gevent.spawn(assign, db, 1).get(timeout=DEADLINE)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
