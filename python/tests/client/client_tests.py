"""Tests of zeoraid.client. They need zeoraid on PATH, and the wheel's source on PYTHONPATH."""

from __future__ import annotations

import concurrent.futures
import ctypes
import errno
import gc
import glob
import itertools
import logging
import os
import pickle
import random
import resource
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import tracemalloc
import unittest
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import ZEO
import ZEO.ClientStorage
import ZEO.tests
import ZODB
from client_rig import (
    DEADLINE,
    Case,
    NoReadAhead,
    assign,
    begin,
    needs_read_ahead,
    snapshot,
    values,
    wait_until,
)
from ZEO.Exceptions import ClientDisconnected
from zeoraid.client import ClientStorage
from zeoraid.client.cache import ENTRY_OVERHEAD
from zeoraid.client.channel import INTERVALS_PER_TIMEOUT
from ZODB.blob import Blob
from ZODB.Connection import TransactionMetaData
from ZODB.POSException import ConflictError, POSKeyError
from ZODB.utils import p64, z64

MANUAL = os.path.abspath(os.path.join(os.path.dirname(__file__), "../../../docs"))
# Tests of what must not happen wait for SILENCE, in which a timeout would have expired twice.
TIMEOUT = 1.5
SILENCE = 2.5 * TIMEOUT


def pem(name: str) -> str:
    return os.path.join(os.path.dirname(ZEO.tests.__file__), name + ".pem")


TLS_SECTION = f"<ssl>\n certificate {pem('server')}\n key {pem('server_key')}\n authenticate {pem('client')}\n</ssl>"


def tls_context() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=pem("server"))
    context.load_cert_chain(pem("client"), pem("client_key"))
    context.check_hostname = False
    return context


def in_background(function, *args, **options):
    return concurrent.futures.ThreadPoolExecutor(1).submit(function, *args, **options)


def reconnect(storage, action):
    generation = storage._connection_generation
    action()
    wait_until(lambda: storage._connection_generation > generation and storage.is_connected())


class Consistency(Case):
    # Without rule Y1: The client commits an object that it had read ahead. The server sends it no
    # invalidation, and it reads the old revision. Or the file is empty after a reconnect, so ZEO
    # skips verification, and the memory tier keeps revisions that a restore discarded.
    @needs_read_ahead
    def test_commits_of_others_own_commits_and_undos(self):
        server = self.serve()
        writer = self.fill(server.address)
        for change, want in (lambda db: assign(writer, 1), 1), (self.overwrite, 2), (self.undo, 1):
            db = self.db(server.address, server_sync=True)
            self.read_ahead(db)
            change(db)
            self.assertEqual(values(db), [want] * 20)
            self.assert_cache_is_current(db.storage, writer)

    def read_ahead(self, db):
        """Loads the first items, so that the cache has both used and unused revisions."""
        for oid in self.oids[:3]:
            db.storage.loadBefore(oid, snapshot(db.storage))
        self.assert_read_ahead(db.storage)

    def overwrite(self, db):
        with db.transaction() as connection:
            for item in connection.root()["items"]:
                item["value"] += 1

    def undo(self, db):
        with db.transaction() as connection:
            db.undo(db.undoLog(0, 1)[0]["id"], connection.transaction_manager.get())

    @needs_read_ahead
    def test_own_restore(self):
        server = self.serve()
        writer = self.fill(server.address)
        db = self.db(server.address)
        self.read_ahead(db)
        txn, tid = TransactionMetaData(), snapshot(db.storage)
        db.storage.tpc_begin(txn, tid)
        for oid in self.oids:
            db.storage.restore(oid, tid, writer.storage.load(oid)[0], "", None, txn)
        db.storage.tpc_vote(txn)
        db.storage.tpc_finish(txn)
        self.assertEqual({db.storage.loadBefore(oid, snapshot(db.storage))[1] for oid in self.oids}, {tid})

    @needs_read_ahead
    def test_rewind(self):
        server = self.serve(mirror=True)
        writer = self.fill(server.address)
        first = writer.lastTransaction()
        assign(writer, 1)
        db = self.db(server.address, server_sync=True)
        self.read_ahead(db)
        rewind = ["zeoraid", "rewind", "-admin", os.path.abspath("data.admin"), "-to", first.hex(), "-yes"]
        subprocess.run(rewind, check=True, stdout=subprocess.DEVNULL)
        self.assertEqual(values(db), [0] * 20)
        self.assert_cache_is_current(db.storage, writer)

    def held_load(self, storage, relay):
        """Starts a load of the root, and returns once the server has computed the reply."""
        self.assertRaises(POSKeyError, storage.loadBefore, p64(1 << 40), snapshot(storage))  # opens a channel
        relay.links[1].flowing.clear()
        load = in_background(storage.loadBefore, z64, snapshot(storage))
        self.assertTrue(relay.links[1].waiting.wait(DEADLINE))
        return load

    # Without rule Y2: The invalidation of T1 arrives before a reply that was computed before T1.
    # The old revision stays current forever. Or a restore discards T1, which the client never saw,
    # and a revision that claims to last until T1 hides an earlier change.
    @needs_read_ahead
    def test_invalidation_overtakes_a_reply(self):
        server = self.serve()
        writer, relay = self.fill(server.address), self.relay(server.address)
        storage = self.open(relay.address)
        load = self.held_load(storage, relay)
        assign(writer, 1)
        storage.ping()
        relay.links[1].flowing.set()
        load.result(DEADLINE)
        self.assert_read_ahead(storage, "received")
        self.assertEqual(values(ZODB.DB(storage)), [1] * 20)

    @needs_read_ahead
    def test_reply_overtakes_an_invalidation(self):
        server = self.serve()
        writer, relay = self.fill(server.address), self.relay(server.address)
        storage = self.open(relay.address)
        relay.links[0].flowing.clear()
        assign(writer, 1)
        db = ZODB.DB(storage)
        self.assertEqual(values(db), [0] * 20)
        relay.links[0].flowing.set()
        storage.ping()
        self.assertEqual(values(db), [1] * 20)
        self.assert_read_ahead(storage, "received")

    # Without rule Y3: A thread is descheduled with a reply. The client reconnects and verifies its
    # cache, and the thread then adds revisions that were never verified.
    @needs_read_ahead
    def test_reply_from_before_a_reconnect_is_ignored(self):
        server = self.serve()
        writer, relay = self.fill(server.address), self.relay(server.address)
        storage = self.open(relay.address)
        pool, received, resume = storage._pool, threading.Event(), threading.Event()
        load = pool.load

        def descheduled(oid, before):
            revisions = load(oid, before)
            received.set()
            resume.wait(DEADLINE)
            return revisions

        pool.load = descheduled
        result = in_background(storage.loadBefore, z64, snapshot(storage))
        self.assertTrue(received.wait(DEADLINE))
        relay.links[0].flowing.clear()
        assign(writer, 1)
        reconnect(storage, relay.links[0].close)
        resume.set()
        result.result(DEADLINE)
        self.assert_read_ahead(storage, "received")
        self.assertEqual(values(ZODB.DB(storage)), [1] * 20)

    @needs_read_ahead
    def test_changes_missed_while_disconnected(self):
        for queue, verification in (100, "quick verification"), (1, "cache too old, clearing"):
            server = self.serve(zeo=f"invalidation-queue-size {queue}", data=str(queue))
            writer, relay = self.fill(server.address), self.relay(server.address)
            db = self.db(relay.address)
            self.read_ahead(db)
            self.assertEqual(len(db.storage._cache._file), 0)
            relay.links[0].flowing.clear()
            for value in 1, 2, 3:
                assign(writer, value)
            reconnect(db.storage, relay.links[0].close)
            self.assertEqual(db.storage._server.client.verify_result, verification)
            self.assertEqual(values(db), [3] * 20)

    @needs_read_ahead
    def test_restored_server(self):
        server = self.serve()
        writer, relay = self.fill(server.address), self.relay(server.address)
        os.mkdir("restored")
        shutil.copy("data/Data.fs", "restored")
        assign(writer, "lost")
        db = self.db(relay.address)
        self.read_ahead(db)
        relay.target = self.serve(data="restored").address
        with self.db(relay.target).transaction() as connection:
            connection.root()["later"] = True
        reconnect(db.storage, relay.links[0].close)
        self.assertEqual(values(db), [0] * 20)

    def test_restore_discards_a_transaction_that_only_a_reply_named(self):
        server = self.serve()
        writer, relay = self.fill(server.address), self.relay(server.address)
        os.mkdir("restored")
        shutil.copy("data/Data.fs", "restored")
        storage = self.open(relay.address)
        relay.links[0].flowing.clear()
        restored = self.serve(data="restored")
        assign(self.db(restored.address), 1)
        assign(writer, "lost")
        db = ZODB.DB(storage)
        self.assertEqual(values(db), [0] * 20)
        db.storage._cache.write_back()
        relay.target = restored.address
        reconnect(db.storage, relay.links[0].close)
        self.assertEqual(values(db), [1] * 20)

    @needs_read_ahead
    def test_earlier_states_and_pack(self):
        server = self.serve()
        writer = self.fill(server.address)
        first = writer.lastTransaction()
        assign(writer, 1)
        db = self.db(server.address)
        self.read_ahead(db)
        for _ in range(2):
            historical = db.open(at=first)
            historical.cacheMinimize()
            self.assertEqual([item["value"] for item in historical.root()["items"]], [0] * 20)
            self.assertEqual(values(db), [1] * 20)
        view = self.db(server.address, storage="1@" + first.hex(), read_only=True)
        self.assertEqual(values(view), [0] * 20)
        self.assert_read_ahead(view.storage, "requests")
        db.pack()
        self.assertEqual(values(db), [1] * 20)
        self.assertIsNone(self.open(server.address).loadBefore(self.oids[0], writer.lastTransaction()))

    @needs_read_ahead
    def test_threads_see_whole_transactions(self):
        server = self.serve()
        writer, relay = self.fill(server.address), self.relay(server.address)
        db = self.db(relay.address, cache_size=40_000, server_sync=True)
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)

        def work(seed):
            rng = random.Random(seed)
            for _ in range(25):
                try:
                    with (writer if seed == 0 else db).transaction() as connection:
                        connection.cacheMinimize()
                        items = connection.root()["items"]
                        self.assertEqual(sum(item["value"] for item in items), 0)
                        source, target = rng.sample(items, 2)
                        source["value"] -= 1
                        target["value"] += 1
                except (ConflictError, ClientDisconnected):
                    pass
                if rng.random() < 0.1:
                    db.storage._cache.clear()
                if seed == 0 and rng.random() < 0.1:
                    rng.choice(relay.links[1:]).close()

        self.assertEqual(values(db), [0] * 20)
        for worker in [in_background(work, seed) for seed in range(5)]:
            worker.result(DEADLINE)
        self.assert_read_ahead(db.storage)
        self.assert_cache_is_current(db.storage, writer)


class Commits(Case):
    def setUp(self) -> None:
        super().setUp()
        self.storage = self.open(self.serve(blobs=True).address, blob_dir="blobs")
        self.txn = TransactionMetaData()
        self.storage.tpc_begin(self.txn)

    def store(self, oid: int, value: str) -> bytes:
        data = pickle.dumps(dict, 3) + pickle.dumps(value, 3)
        self.storage.store(p64(oid), z64, data, "", self.txn)
        return data

    def commit(self) -> None:
        self.storage.tpc_vote(self.txn)
        self.storage.tpc_finish(self.txn)

    def count_wakeups(self) -> mock.Mock:
        loop = self.storage._server.loop
        patch = mock.patch.object(loop, "call_soon_threadsafe", wraps=loop.call_soon_threadsafe)
        self.addCleanup(patch.stop)
        return patch.start()

    def test_small_stores_share_one_wakeup_of_the_io_thread(self) -> None:
        wakeups = self.count_wakeups()
        records = {oid: self.store(oid, str(oid)) for oid in range(1, 101)}
        self.commit()
        self.assertLess(wakeups.call_count, 10)
        self.storage._cache.clear()
        self.assertEqual({oid: self.storage.load(p64(oid))[0] for oid in records}, records)

    def test_vote_without_waiting_includes_the_stores(self) -> None:
        data = self.store(1, "value")
        self.storage._server.call("vote", id(self.txn), wait=False).result(DEADLINE)  # as in ZEO's own tests
        self.storage.tpc_finish(self.txn)
        self.assertEqual(self.storage.loadSerial(p64(1), self.storage.lastTransaction()), data)

    def test_large_transaction_is_sent_before_its_vote(self) -> None:
        wakeups = self.count_wakeups()
        for oid in range(1, 101):
            self.store(oid, "x" * 10000)
        self.assertGreaterEqual(wakeups.call_count, 3)

    def test_stores_of_an_aborted_transaction_do_not_reach_the_next(self) -> None:
        self.store(1, "aborted")
        self.storage.tpc_abort(self.txn)
        self.storage.tpc_begin(self.txn)  # the server knows a transaction by its address in memory
        self.store(2, "committed")
        self.commit()
        self.assertRaises(POSKeyError, self.storage.load, p64(1))

    def test_calls_keep_their_order(self) -> None:
        protocol = self.storage._server.client.protocol
        self.storage.ping()
        with open("upload", "wb"), mock.patch.object(protocol, "encode", wraps=protocol.encode) as encode:
            self.store(1, "first")
            self.storage.deleteObject(p64(2), z64, self.txn)
            self.storage.storeBlob(p64(3), z64, b"record", "upload", "", self.txn)
            self.storage.ping()
        sent = [call.args[2] for call in encode.call_args_list if call.args[2].startswith(("store", "delete"))]
        self.assertEqual(sent, ["storea", "deleteObject", "storea", "storeBlobStart", "storeBlobEnd"])


class Caches(Case):
    def test_memory_is_bounded_and_the_file_takes_the_rest(self):
        server = self.serve()
        self.fill(server.address, count=220, padding=100_000)
        for cache_size, limit in (0, 0), (2 << 20, 2 << 20), (50 << 20, 16 << 20):
            with self.subTest(cache_size=cache_size):
                storage = self.open(server.address, cache_size=cache_size)
                tracemalloc.start()
                for oid in self.oids:
                    storage.loadBefore(oid, snapshot(storage))
                held, _ = tracemalloc.get_traced_memory()
                tracemalloc.stop()
                self.assertLess(held, limit + (1 << 19))
        server.stop()
        for oid in self.oids:
            self.assertIsNotNone(storage.loadBefore(oid, snapshot(storage)))

    @needs_read_ahead
    def test_persistent_cache_keeps_what_was_used(self):
        server = self.serve()
        self.fill(server.address)
        db = self.db(server.address, cache="closed.zec")
        db.storage.loadBefore(self.oids[0], snapshot(db.storage))
        self.assert_read_ahead(db.storage)
        db.close()
        plain = self.open(server.address, ZEO.ClientStorage.ClientStorage, cache="closed.zec")
        self.assertEqual([oid for oid, _ in plain._cache.contents()], [z64, self.oids[0]])

        db = self.db(server.address, cache="open.zec", server_timeout=TIMEOUT)
        values(db)
        wait_until(lambda: len(db.storage._cache._file) == 21)

    def test_evicted_objects_are_read_ahead_again(self):
        server = self.serve()
        self.fill(server.address, count=1000)
        db = self.db(server.address, cache_size=30_000)
        values(db)
        first = db.storage.read_ahead_stats()["used"]
        values(db)
        self.assertGreater(db.storage.read_ahead_stats()["used"] - first, 200)

    @needs_read_ahead
    def test_changed_objects_are_reloaded_together(self) -> None:
        server = self.serve()
        writer = self.fill(server.address)
        storage = self.open(server.address)
        storage.prefetch(self.oids, snapshot(storage))  # teaches the server no order
        wait_until(lambda: len(storage._cache) == 20)
        storage.loadBefore(z64, snapshot(storage))
        assign(writer, 1)
        storage.ping()
        before = storage.read_ahead_stats()["requests"]
        for oid in self.oids[::2] + self.oids[1::2]:
            self.assertEqual(storage.loadBefore(oid, snapshot(storage))[1], writer.lastTransaction())
        if storage.read_ahead_stats()["requests"] - before > 5:
            raise NoReadAhead(storage.read_ahead_stats())

    def test_prefetch(self):
        server = self.serve()
        self.fill(server.address)
        storage = self.open(server.address)
        storage.prefetch(self.oids, snapshot(storage))
        wait_until(lambda: len(storage._cache) == 20)
        server.stop()
        for oid in self.oids:
            self.assertIsNotNone(storage.loadBefore(oid, snapshot(storage)))


class Downloads(Case):
    def upload(self, mebibytes: int) -> None:
        self.server = self.serve(blobs=True)
        self.contents = os.urandom(mebibytes << 20)
        blob = Blob(self.contents)
        with self.db(self.server.address, blob_dir="uploads").transaction() as connection:
            connection.root()["blob"] = blob
        self.blob = blob._p_oid, connection.db().lastTransaction()

    def assert_downloads(self, storage: Any) -> None:
        wait_until(storage.is_connected)
        with open(storage.loadBlob(*self.blob), "rb") as file:
            self.assertTrue(file.read() == self.contents, "the blob is corrupt")

    def cut_download(self, address: tuple[str, int], kind: Any) -> Any:
        """Returns a client whose connection has broken in the middle of the blob."""
        relay = self.relay(address)
        storage = self.open(relay.address, kind, blob_dir="cache")
        relay.links[0].cut_at = len(self.contents) // 2
        self.assertRaises(ClientDisconnected, storage.loadBlob, *self.blob)
        return storage

    def test_interrupted_download_leaves_nothing(self) -> None:
        self.upload(17)
        storage = self.cut_download(self.server.address, ClientStorage)
        self.assertEqual(glob.glob("cache/**/*.dl", recursive=True), [])
        self.assert_downloads(storage)

    def test_download_of_a_killed_process_is_not_continued(self) -> None:
        self.upload(1)
        storage = self.open(self.server.address, blob_dir="cache")
        storage.fshelper.createPathForOID(self.blob[0])
        with open(storage.fshelper.getBlobFilename(*self.blob) + ".dl", "wb") as file:
            file.write(self.contents[:1000])
        self.assert_downloads(storage)

    def test_chunk_that_cannot_be_written_fails_the_download(self) -> None:
        self.upload(1)
        storage = self.open(self.server.address, blob_dir="cache")
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        logging.disable()  # ZEO would log the whole message
        resource.setrlimit(resource.RLIMIT_FSIZE, (1000, limits[1]))
        try:
            self.assertRaises((POSKeyError, ClientDisconnected), storage.loadBlob, *self.blob)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
            logging.disable(logging.NOTSET)
        self.assert_downloads(storage)

    def test_client_of_zeo_survives_a_cut_behind_the_proxy(self) -> None:
        self.upload(4)
        proxy = self.proxy(self.server.address, cache=True)
        self.assert_downloads(self.cut_download(proxy.address, ZEO.ClientStorage.ClientStorage))

    def test_proxy_hides_a_cut_of_its_own_download(self) -> None:
        self.upload(17)
        relay = self.relay(self.server.address)
        proxy = self.proxy(relay.address, cache=True)
        self.assert_downloads(self.open(proxy.address, ZEO.ClientStorage.ClientStorage, blob_dir="first"))
        carrier = max(relay.links, key=lambda link: link.received)
        self.assertLess(carrier.received, 2 * len(self.contents), "the proxy has fetched the blob twice")
        carrier.cut_at = carrier.received + len(self.contents) // 2
        self.assert_downloads(self.open(proxy.address, ZEO.ClientStorage.ClientStorage, blob_dir="second"))
        self.assertGreater(carrier.received, carrier.cut_at)


class Connections(Case):
    def check(self, address, **options):
        self.fill(address, **options)
        db = self.db(address, read_only=True, **options)
        self.assertEqual(values(db), [0] * 20)
        self.assert_read_ahead(db.storage)
        self.assertEqual(db.storage.server_status()["connections"], 2)

    @needs_read_ahead
    def test_unix_socket(self):
        self.check(self.serve(address=os.path.abspath("zeo.sock")).address)

    @needs_read_ahead
    def test_msgpack(self):
        self.check(self.serve(zeo="msgpack on").address)

    @needs_read_ahead
    def test_tls(self):
        self.check(self.serve(zeo=TLS_SECTION).address, ssl=tls_context())

    def test_fork(self):
        server = self.serve()
        self.fill(server.address)
        db = self.db(server.address, cache="parent.zec", server_sync=True)
        child = os.fork()
        if child == 0:
            status = 1
            try:
                signal.alarm(DEADLINE)
                with self.assertRaisesRegex(ClientDisconnected, "open it again after a fork"):
                    db.storage.sync()
                self.assertRaises(ClientDisconnected, db.storage.tpc_begin, TransactionMetaData())
                self.assertRaises(ClientDisconnected, db.storage.loadBefore, z64, snapshot(db.storage))
                db.close()
                own = self.db(server.address)
                assign(own, 1)
                self.assert_read_ahead(own.storage, "requests")
                status = 0
            finally:
                os._exit(status)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        db.storage.ping()
        self.assertEqual(values(db), [1] * 20)
        self.assertEqual(db.storage.read_ahead_stats()["failures"], 0)

    def test_other_server(self):
        address, stop = ZEO.server(port=("127.0.0.1", 0))
        self.addCleanup(stop)
        self.fill(address)
        relay = self.relay(address)
        self.assertEqual(values(self.db(relay.address)), [0] * 20)
        self.assertEqual(relay.accepted, 1)

    def test_side_channels_fail_and_recover(self):
        server = self.serve()
        self.fill(server.address, count=200)
        relay = self.relay(server.address)
        storage = self.open(relay.address)
        relay.target = None
        self.assertEqual(values(ZODB.DB(storage)), [0] * 200)
        self.assertLess(relay.accepted, 8)
        relay.target = server.address

        def uses_a_channel():
            storage._cache.clear()
            return storage.loadBefore(z64, snapshot(storage)) and storage.read_ahead_stats()["requests"]

        wait_until(uses_a_channel)

    def test_malformed_replies(self):
        class Directory:
            def __reduce__(self):
                return os.mkdir, ("unpickled",)

        server = self.serve()
        self.fill(server.address)
        for body in b"garbage", pickle.dumps((0, 0, ".reply", 7), 3), pickle.dumps((0, 0, ".reply", Directory()), 3):
            relay = self.relay(server.address)
            db = self.db(relay.address)
            db.storage._cache.clear()
            relay.links[1].replacement = len(body).to_bytes(4, "big") + body
            self.assertEqual(values(db), [0] * 20)
            self.assertGreater(db.storage.read_ahead_stats()["failures"], 0)
        self.assertFalse(os.path.exists("unpickled"))

    def test_invalid_timeout(self):
        for value in 0, "soon", float("nan"):
            with self.assertRaisesRegex(ValueError, "server_timeout: .* seconds from 1 to 3600"):
                ClientStorage("unused.sock", server_timeout=value)


class Failures(Case):
    def test_load_moves_from_a_hung_server_to_the_next(self):
        first = self.serve()
        self.fill(first.address)
        os.mkdir("second")
        shutil.copy("data/Data.fs", "second")
        standby = self.relay(self.serve(data="second").address)
        standby.hold_new = True
        db = self.db([first.address, standby.address], server_timeout=TIMEOUT)
        wait_until(lambda: standby.links)
        standby.hold_new = False
        db.storage._cache.clear()
        first.hang()
        self.assertEqual(in_background(values, db).result(DEADLINE), [0] * 20)
        self.assertIn(str(standby.address[1]), db.storage._server_addr)

    def test_prefetch_does_not_hide_a_hung_server(self) -> None:
        server = self.serve()
        self.fill(server.address, count=200)
        storage = self.open(server.address, server_timeout=TIMEOUT)
        server.hang()
        with self.assertLogs("ZEO.asyncio.client"):
            storage.prefetch(self.oids, snapshot(storage))
            load = in_background(storage.loadBefore, self.oids[-1], snapshot(storage))
            self.assertRaises(ClientDisconnected, load.result, DEADLINE)

    def test_server_hangs_during_registration(self):
        """The waits overlap, to save time."""
        server = self.serve()
        self.fill(server.address)
        cases = []
        for call in b"register", b"get_info":
            hung, other = self.relay(server.address), self.relay(server.address)
            hung.hold_after, other.hold_new = call, True
            opening = in_background(self.open, [hung.address, other.address], server_timeout=TIMEOUT)
            wait_until(lambda hung=hung, other=other: other.links and hung.links and hung.links[0].waiting.is_set())
            other.hold_new = False
            cases.append((opening, other))
        for opening, other in cases:
            storage = opening.result(DEADLINE)
            self.assertIn(str(other.address[1]), storage._server_addr)
            self.assertEqual(values(ZODB.DB(storage)), [0] * 20)

    def test_retry_before_registration(self) -> None:
        """Only the first connection to each relay fails. The waits overlap, to save time."""
        server, secure = self.serve(), self.serve(data="secure", zeo=TLS_SECTION)
        silent, silent_tls, unregistered, lost = (self.relay(s.address) for s in (server, secure, server, server))
        silent.hold_new = silent_tls.hold_new = True
        unregistered.hold_after = b"register"
        lost.target = None
        down = socket.socket()  # refuses connections
        self.addCleanup(down.close)
        down.bind(("127.0.0.1", 0))
        storages = {}
        for name, relay, others, context in [
            ("no handshake", silent, [], None),
            ("no TLS handshake", silent_tls, [], tls_context()),
            ("no reply to register", unregistered, [], None),
            ("closed while the other server is down", lost, [down.getsockname()], None),
        ]:
            storages[name] = self.open([relay.address, *others], ssl=context, server_timeout=TIMEOUT, wait=False)
            wait_until(lambda relay=relay: relay.links or relay.refused)
            relay.hold_new, relay.hold_after, relay.target = False, None, relay.target or server.address
        deadline = time.monotonic() + DEADLINE / 2  # asyncio's own TLS timeout is 60 s
        for name, storage in storages.items():
            with self.subTest(name):
                wait_until(lambda storage=storage: storage.is_connected() or time.monotonic() > deadline)
                self.assertTrue(storage.is_connected())

    def test_slow_verification(self) -> None:
        """The server takes long to compute the invalidations, and answers other calls meanwhile."""
        server = self.serve()
        writer = self.fill(server.address)
        relay = self.relay(server.address)
        db = self.db(relay.address, server_timeout=TIMEOUT)
        self.assertEqual(values(db), [0] * 20)
        relay.links[0].flowing.clear()
        assign(writer, 1)
        relay.defer = b"getInvalidations"
        relay.links[0].close()
        wait_until(lambda: relay.links[-1].deferred)
        link = relay.links[-1]
        wait_until(lambda: link.pings > INTERVALS_PER_TIMEOUT + 1 or link is not relay.links[-1])
        self.assertIs(link, relay.links[-1], "the client gave up")
        reconnect(db.storage, lambda: link.sockets[1].sendall(link.deferred))
        self.assertEqual(values(db), [1] * 20)

    def test_silent_network_failure_with_another_server(self):
        address, stop = ZEO.server(port=("127.0.0.1", 0))
        self.addCleanup(stop)
        relays = self.relay(address), self.relay(address)
        idle, busy = (self.open(relay.address, server_timeout=TIMEOUT) for relay in relays)
        for relay in relays:
            relay.links[0].drop_packets()
        self.assertRaises(ClientDisconnected, in_background(busy.ping).result, DEADLINE)
        wait_until(lambda: relays[0].accepted > 1 and idle.is_connected())


class NoFalseAlarms(Case):
    def test_slow_calls(self):
        """The waits overlap, to save time."""
        server = self.serve()
        writer = self.fill(server.address)
        address, stop = ZEO.server(port=("127.0.0.1", 0))
        self.addCleanup(stop)
        relays = [self.relay(target) for target in (server.address, server.address, address)]
        slow_main, slow_load, slow_runzeo = (self.db(r.address, server_timeout=TIMEOUT) for r in relays)
        slow_vote, slow_pack = (self.db(server.address, server_timeout=TIMEOUT) for _ in range(2))

        blocker = begin(writer)
        blocker.root()["items"][0]["value"] = 1
        txn = blocker.transaction_manager.get()
        for step in blocker.tpc_begin, blocker.commit, blocker.tpc_vote:
            step(txn)
        held = relays[0].links[0], relays[1].links[1], relays[2].links[0]
        for link in held:
            link.flowing.clear()
        relays[0].target = None  # as at the connection limit
        slow_load.storage._cache.clear()
        calls = [in_background(db.storage.ping) for db in (slow_main, slow_runzeo)]
        calls += in_background(assign, slow_vote, 2), in_background(slow_pack.pack)
        self.assertEqual(in_background(values, slow_load).result(DEADLINE), [0] * 20)  # on the main connection
        time.sleep(SILENCE - TIMEOUT)
        self.assertFalse(any(call.done() for call in calls))

        blocker.tpc_abort(txn)
        for link in held:
            link.flowing.set()
        for call in calls:
            call.result(DEADLINE)
        for db in slow_main, slow_load, slow_runzeo, slow_vote, slow_pack:
            self.assertEqual(db.storage._connection_generation, 1)

    def test_prefetch_while_the_proxy_waits_for_its_server(self) -> None:
        """One client has an idle channel, and the other cannot open any."""
        server = self.serve()
        self.fill(server.address, count=1000)
        proxy = self.proxy(server.address, cache=True)
        storages = [self.open(proxy.address, server_timeout=TIMEOUT) for _ in range(2)]
        self.assertRaises(POSKeyError, storages[0].loadBefore, p64(1 << 40), snapshot(storages[0]))
        server.hang()
        for storage in storages:
            storage.prefetch(self.oids, snapshot(storage))
        time.sleep(SILENCE)
        server.process.send_signal(signal.SIGCONT)
        for storage in storages:
            wait_until(lambda storage=storage: len(storage._cache) == 1000 or storage._connection_generation > 1)
            self.assertEqual(storage._connection_generation, 1)

    def test_busy_interpreter(self):
        server = self.serve()
        self.fill(server.address)
        relay = self.relay(server.address)
        db = self.db(relay.address, server_timeout=TIMEOUT)
        db.storage._cache.clear()
        for link in relay.links:
            link.flowing.clear()
        load = in_background(values, db)
        wait_until(lambda: all(link.waiting.is_set() for link in relay.links))  # a ping and a load
        ctypes.PyDLL(None).usleep(int(SILENCE * 1e6))  # holds the GIL
        for link in relay.links:
            link.flowing.set()
        self.assertEqual(load.result(DEADLINE), [0] * 20)
        db.storage.ping()
        self.assertEqual((db.storage._connection_generation, db.storage.read_ahead_stats()["failures"]), (1, 0))


class SortKeys(Case):
    """vote_order.py has the tests with a cluster."""

    def test_single_server_sorts_as_with_zeos_client(self) -> None:
        runzeo, stop = ZEO.server(port=("127.0.0.1", 0))
        self.addCleanup(stop)
        for address in runzeo, self.serve().address, self.serve(address=os.path.abspath("zeo.sock"), data="unix").address:
            self.assertEqual(self.open(address).sortKey(), self.open(address, ZEO.ClientStorage.ClientStorage).sortKey())

    def test_proxies_sort_as_their_server(self) -> None:
        server = self.serve()
        direct = self.open(server.address).sortKey()
        for cache in False, True:
            self.assertEqual(self.open(self.proxy(server.address, cache=cache).address).sortKey()[: len(direct)], direct)

    def test_server_that_reports_no_addresses_sorts_by_the_lowest_listed(self) -> None:
        runzeo, stop = ZEO.server(port=("127.0.0.1", 0))
        self.addCleanup(stop)
        low, high = sorted((self.relay(runzeo) for _ in range(2)), key=lambda relay: str(relay.address))
        want = self.open(low.address).sortKey()
        low.hold_new = True
        self.assertEqual(self.open([high.address, low.address]).sortKey()[: len(want)], want)

    def test_connected_client_follows_a_change_of_addresses(self) -> None:
        storage = self.open(self.serve().address, server_timeout=1)
        key = storage.sortKey()
        storage._order.update({"raidstorage.addresses": ("127.0.0.1:1",)})
        wait_until(lambda: storage.sortKey() == key)


class TimeLimit(Exception):
    pass


def interrupts() -> list[BaseException]:
    """Returns exceptions that resemble those that the client handles."""
    timed_out = TimeoutError(errno.ETIMEDOUT, "time limit")
    return [timed_out, TimeLimit("time limit"), ValueError("time limit"), IndexError("time limit"), KeyboardInterrupt()]


class Interrupts(Case):
    """Exceptions that a signal handler or another thread raises."""

    def at_every_point(self, action: Callable[[], object], error: BaseException, skip: tuple[str, ...] = ()) -> Iterator[None]:
        """Repeats action, and raises error one step later each time. It yields after each attempt.

        Python runs signal handlers when a function begins, and after calls. The functions in skip are not entered.
        """
        point, completed = 1, 0
        skip += ("__del__",)  # Python discards exceptions in finalizers, and in the callbacks that a collection runs
        while completed < 10:  # some attempts take a shorter path
            left, raised_in = point, []

            def profile(frame: Any, event: str, function: Any) -> None:
                nonlocal left, raised_in
                # From 3.15.1 on, no signal handler runs between __enter__ and its block; see client_time_limits.
                if event == "c_return" and function.__name__ == "__enter__" and sys.version_info >= (3, 15, 1):
                    return
                if event in ("call", "c_return") and not any(name in skip for name in callers(frame)):
                    left -= 1
                    if left == 0:
                        raised_in = list(callers(frame))
                        raise error.with_traceback(None)

            try:
                gc.disable()
                sys.setprofile(profile)
                action()
                sys.setprofile(None)
            except BaseException as raised:
                if raised is not error:
                    raise
                point, completed = point + 1, 0
            else:
                self.assertFalse(raised_in, f"{error!r} was lost")
                completed += 1
            finally:
                sys.setprofile(None)
                gc.enable()
            yield

    def assert_intact(self, storage: ClientStorage) -> None:
        cache, pool = storage._cache, storage._pool
        len(cache)  # completes an interrupted change
        self.assertEqual(cache.size, sum(len(data) + ENTRY_OVERHEAD for data, _, _ in cache._memory.values()))
        self.assertLessEqual(cache._unused, cache._memory.keys())
        self.assertFalse(cache._in_flight)
        self.assertEqual({*pool._idle, *pool._reserved}, pool._channels)
        with cache._lock:
            index = dict(cache._file.current.items())
            cache._file._initfile(cache._file.maxsize)
            self.assertEqual(index, dict(cache._file.current.items()))
        self.assertEqual(storage.read_ahead_stats()["failures"], 0)

    def test_at_every_point_of_a_load(self) -> None:
        server = self.serve()
        writer = self.fill(server.address, count=40, padding=500)
        storage = self.open(server.address, cache_size=3000)  # each load evicts from both tiers
        oids, before = itertools.cycle(self.oids), snapshot(storage)
        for error in interrupts():
            for _ in self.at_every_point(lambda: storage.loadBefore(next(oids), before), error):
                self.assert_intact(storage)
                for oid in itertools.islice(oids, 6):
                    self.assertEqual(storage.loadBefore(oid, before), writer.storage.loadBefore(oid, before))

    def test_at_every_point_of_opening_a_channel(self) -> None:
        server = self.serve(zeo=TLS_SECTION)
        self.fill(server.address, count=0, ssl=tls_context())
        storage = self.open(server.address, cache_size=0, ssl=tls_context())
        before = snapshot(storage)
        for _ in self.at_every_point(lambda: storage.loadBefore(z64, before), interrupts()[0]):
            self.assert_intact(storage)
            storage._pool._close_all(storage._pool._idle)

    def test_at_every_point_of_a_call_on_the_main_connection(self) -> None:
        storage = self.open(self.serve().address)
        for error in interrupts():
            for _ in self.at_every_point(storage.ping, error):
                in_background(storage.ping).result(DEADLINE)

    def test_at_every_point_of_a_commit(self) -> None:
        server = self.serve()
        writer = self.fill(server.address, count=1)
        storage, oid = self.open(server.address), self.oids[0]
        data = writer.storage.load(oid)[0]

        def commit() -> None:
            storage.tpc_begin(txn)
            storage.store(oid, storage.getTid(oid), data, "", txn)
            storage.tpc_vote(txn)
            storage.tpc_finish(txn)

        txn = TransactionMetaData()
        # tempfile handles some exceptions itself.
        for _ in self.at_every_point(commit, interrupts()[0], skip=("TemporaryFile",)):
            storage.tpc_abort(txn)
            txn = TransactionMetaData()
            wait_until(lambda: not getattr(storage._server.client.protocol, "futures", True))  # the finish may be in flight
            self.assert_cache_is_current(storage, writer)
            self.assertFalse(storage._commit_lock.locked())

    def test_at_every_point_of_an_abort(self) -> None:
        server = self.serve()
        storage, other = self.open(server.address), self.open(server.address)

        def vote(client: ClientStorage) -> TransactionMetaData:
            txn = TransactionMetaData()
            client.tpc_begin(txn)
            client.tpc_vote(txn)
            return txn

        def abort() -> None:
            storage.tpc_abort(txn)

        txn = vote(storage)
        for attempt, _ in enumerate(self.at_every_point(abort, interrupts()[0])):
            if attempt < 2:  # the method has not begun
                abort()
            other.tpc_finish(in_background(vote, other).result(DEADLINE))
            txn = in_background(vote, storage).result(DEADLINE)

    def test_abort_while_waiting_for_another_commit(self) -> None:
        storage = self.open(self.serve().address)
        first, second = TransactionMetaData(), TransactionMetaData()
        storage.tpc_begin(first)
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, raiser(TimeLimit())))
        main = threading.get_ident()

        def interrupt() -> None:
            wait_until(lambda: getattr(second, "_data", None))
            signal.pthread_kill(main, signal.SIGUSR1)

        with self.assertRaises(TimeLimit):
            in_background(interrupt)
            storage.tpc_begin(second)
        storage.tpc_abort(second)
        self.assertTrue(storage._commit_lock.locked())
        storage.tpc_vote(first)
        storage.tpc_finish(first)

    def test_signal_while_a_load_waits(self) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.getsignal(signal.SIGUSR1))
        main = threading.get_ident()
        for context in None, tls_context():
            server = self.serve(zeo=TLS_SECTION if context else "", data=f"tls-{bool(context)}")
            self.fill(server.address, count=0, ssl=context)
            relay = self.relay(server.address)
            storage = self.open(relay.address, cache_size=0, ssl=context)
            for error in (*interrupts(), TimeoutError("timed out"), BlockingIOError(errno.EAGAIN, "time limit")):
                signal.signal(signal.SIGUSR1, raiser(error))
                self.assertIsNotNone(storage.loadBefore(z64, snapshot(storage)))
                link = relay.links[-1]
                link.flowing.clear()
                with self.assertRaises(type(error)):
                    in_background(lambda link=link: link.waiting.wait(DEADLINE) and signal.pthread_kill(main, signal.SIGUSR1))
                    storage.loadBefore(z64, snapshot(storage))
            self.assert_intact(storage)

    def test_opening_releases_the_cache_file(self) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, raiser(KeyboardInterrupt())))
        server, main = self.serve(), threading.get_ident()
        relay = self.relay(server.address)
        relay.hold_after = b"get_info"
        with self.assertRaises(KeyboardInterrupt):
            waiting = in_background(wait_until, lambda: relay.links and relay.links[0].waiting.is_set())
            waiting.add_done_callback(lambda _: signal.pthread_kill(main, signal.SIGUSR1))
            self.open(relay.address, cache="cache.zec")
        self.open(server.address, cache="cache.zec")


def callers(frame: Any) -> Iterator[str]:
    while frame is not None:
        yield frame.f_code.co_name
        frame = frame.f_back


def raiser(error: BaseException) -> Callable[..., None]:
    def handler(*_: object) -> None:
        raise error

    return handler


class Gevent(unittest.TestCase):
    def test_monkey_patched(self) -> None:
        script = os.path.join(os.path.dirname(__file__), "client_gevent.py")
        subprocess.run([sys.executable, script], check=True, timeout=4 * DEADLINE)


class Integration(Case):
    """These need packages that only the environment with ZEO 6 has."""

    @needs_read_ahead
    def test_compressing_wrapper(self):
        from zc.zlibstorage import ZlibStorage

        server = self.serve()
        writer = self.fill(server.address, padding=1000, wrap=ZlibStorage)
        storage = self.open(server.address, server_sync=True)
        db = ZODB.DB(ZlibStorage(storage))
        self.assertEqual(values(db), [0] * 20)
        assign(writer, 1)
        self.assertEqual(values(db), [1] * 20)
        self.assert_read_ahead(storage)

    def test_uri_with_several_hosts(self):
        from zeoraid.client.uri import resolve

        server = self.serve()
        self.fill(server.address)
        silent = self.relay(server.address)
        silent.hold_new = True
        hosts = f"127.0.0.1:{silent.address[1]},127.0.0.1:{server.address[1]}"
        factory, remaining = resolve(f"zeoraid://{hosts}?server_timeout=5&connection_cache_size=5")
        db = ZODB.DB(factory())
        self.addCleanup(db.close)
        self.assertEqual(values(db), [0] * 20)
        self.assertEqual(remaining, {"connection_cache_size": "5"})
        self.assertEqual(resolve(f"zeoraid://{hosts},[::1]:8100?x=1")[1], {"x": "1"})
        for slip in ",", ",8100", ",localhost", ",zeoraid://localhost:8100", "/2":
            self.assertRaisesRegex(ValueError, "zeoraid:// URI", resolve, f"zeoraid://{hosts}{slip}")

    def test_manual(self):
        """Runs each example of the Python client in the manual in its own process."""
        server = self.serve()
        self.fill(server.address)
        with open(f"{MANUAL}/guide/client.md") as guide, open(f"{MANUAL}/setups/clients.md") as others:
            text = guide.read() + others.read()
        text = text.replace("8100", str(server.address[1])).replace("/var/lib/app", os.getcwd())
        text = text.partition("\n## Run the failover proxy\n")[0]  # the proxy is for ZEO's own client
        examples = dict(block.split("\n", 1) for block in text.split("```")[1::2])
        self.assertEqual(sorted(examples), ["ini", "output", "python", "sh", "text", "xml"])
        zope_conf = examples["xml"].replace("zodb_db", "zodb").replace("mount-point /", "")
        self.assertIn("%import " + examples["ini"].split("zope-conf-imports = ")[1], zope_conf)
        newer = zope_conf.replace("<zodb ", "%import ZEO\n<zodb ").replace("zeoclient", "clientstorage")
        for script in [
            f"import ZODB.config; db = ZODB.config.databaseFromString({zope_conf!r})",
            f"import ZODB.config; db = ZODB.config.databaseFromString({newer!r})",
            f"import ZODB, zeoraid.client.uri as u; db = ZODB.DB(u.resolve({examples['text'].strip()!r})[0]())",
            examples["python"],
        ]:
            script += "\nassert db.storage.read_ahead_stats()['requests']\ndb.close()"
            subprocess.run([sys.executable, "-c", script], check=True)


if __name__ == "__main__":
    unittest.main(warnings="ignore")  # the relays leave their sockets to the garbage collector
