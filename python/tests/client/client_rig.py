"""Servers, a network and a database for the tests in client_tests.py."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import signal
import socket
import struct
import subprocess
import tempfile
import threading
import time
import unittest

import transaction
import ZEO.ClientStorage
import ZODB
from persistent.mapping import PersistentMapping
from zeoraid.client import ClientStorage
from ZODB.utils import p64, u64

DEADLINE = 60  # seconds
SO_ATTACH_FILTER = 26


def wait_until(condition):
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.005)


def snapshot(storage):
    return p64(u64(storage.lastTransaction()) + 1)


def begin(db):
    return db.open(transaction.TransactionManager())


def values(db):
    """Reads all items in a new transaction, bypassing ZODB's object cache."""
    with db.transaction() as connection:
        connection.cacheMinimize()
        return [item["value"] for item in connection.root()["items"]]


def assign(db, value):
    with db.transaction() as connection:
        for item in connection.root()["items"]:
            item["value"] = value


class NoReadAhead(AssertionError):
    pass


def needs_read_ahead(test):
    """Repeats a test in which nothing was read ahead. A server that is short of CPU time skips it."""

    @functools.wraps(test)
    def repeated(self):
        for _ in range(4):
            with contextlib.suppress(NoReadAhead):
                return test(self)
            self.doCleanups()
            self.setUp()
        return test(self)

    return repeated


class Server:
    """A zeoraid process with one file storage, or with a mirror of one."""

    def __init__(self, address="127.0.0.1:0", zeo="", data="data", mirror=False, blobs=False):
        os.makedirs(data, exist_ok=True)
        with open(data + ".conf", "w") as conf:
            conf.write(f"<zeo>\n address {address}\n {zeo}\n</zeo>\n")
            conf.write(f"<admin>\n address {os.path.abspath(data)}.admin\n</admin>\n")
            blob_dir = f" blob-dir {data}/blobs\n" if blobs else ""
            backend = f"<filestorage 1>\n path {data}/Data.fs\n{blob_dir}</filestorage>\n"
            conf.write(f"<raidstorage 1>\n{backend}</raidstorage>\n" if mirror else backend)
        self.process = subprocess.Popen(["zeoraid", "serve", "-C", data + ".conf"], stdout=subprocess.PIPE, text=True)
        self.await_ready()

    def await_ready(self) -> None:
        listening = self.process.stdout.readline().split()[3].rstrip(",")
        host, _, port = listening.rpartition(":")
        self.address = (host, int(port)) if host else listening

    def hang(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)

    def stop(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()


class Proxy(Server):
    """A zeoraid proxy. It relays unless it has a cache."""

    def __init__(self, servers: list[tuple[str, int]], cache: bool) -> None:
        options = ["-cache-size", "16MB"] if cache else []
        command = ["zeoraid", "proxy", *options, "127.0.0.1:0", *(f"{host}:{port}" for host, port in servers)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.await_ready()


class Link:
    """One connection through a Relay."""

    def __init__(self, client, server, held, hold_after, defer):
        self.sockets = client, server
        self.flowing = threading.Event()  # while it is clear, data from the server waits
        self.waiting = threading.Event()  # such data has arrived
        self.hold_after = hold_after  # if the client sends these bytes, flowing is cleared
        self.defer = defer  # a request that contains these bytes is not forwarded
        self.deferred = b""  # that request
        self.pings = 0
        self.received = 0  # bytes from the server
        self.cut_at: int | None = None  # the link closes instead of exceeding that number
        self.replacement = None  # if set, it is sent instead of the server's data
        if not held:
            self.flowing.set()

    def start(self):
        for pair in self.sockets, self.sockets[::-1]:
            pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self.copy, args=pair, daemon=True).start()

    def copy(self, source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if target is self.sockets[0]:
                    if not self.flowing.is_set():
                        self.waiting.set()
                    self.flowing.wait()
                    data = self.replacement or data
                    self.received += len(data)
                    if self.cut_at is not None and self.received > self.cut_at:
                        target.shutdown(socket.SHUT_WR)  # the client still gets what was sent
                        source.shutdown(socket.SHUT_RDWR)
                        return
                elif self.hold_after and self.hold_after in data:
                    self.flowing.clear()
                elif self.defer and self.defer in data:
                    end = 4 + int.from_bytes(data[:4], "big")
                    self.deferred, data = data[:end], data[end:]
                else:
                    self.pings += data.count(b"ping")
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    def drop_packets(self):
        """Makes the kernel ignore the client's packets, as after a cable is pulled."""
        reject_all = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
        program = struct.pack("HP", 1, ctypes.addressof(reject_all))
        self.sockets[0].setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)

    def close(self):
        for sock in self.sockets:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        self.flowing.set()


class Relay:
    """A TCP proxy. A client's first link is its main connection."""

    def __init__(self, target):
        self.target = target  # None to close new connections
        self.hold_new = False
        self.hold_after = self.defer = None  # for new links
        self.links = []
        self.accepted = self.refused = 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = self.listener.getsockname()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                self.accepted += 1
                if self.target is None:
                    client.close()
                    self.refused += 1
                else:
                    server = socket.create_connection(self.target)
                    link = Link(client, server, self.hold_new, self.hold_after, self.defer)
                    self.links.append(link)  # first, because a client that has connected expects it
                    link.start()

    def close(self):
        with contextlib.suppress(OSError):  # the test has closed it
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        for link in self.links:
            link.close()


class Case(unittest.TestCase):
    """Runs in a temporary directory. Everything that its methods open is closed after the test."""

    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory.name)

    def serve(self, **options):
        server = Server(**options)
        self.addCleanup(server.stop)
        return server

    def proxy(self, *servers: tuple[str, int], cache: bool) -> Proxy:
        proxy = Proxy(list(servers), cache)
        self.addCleanup(proxy.stop)
        return proxy

    def relay(self, target):
        relay = Relay(target)
        self.addCleanup(relay.close)
        return relay

    def open(self, address, kind=ClientStorage, **options):
        storage = kind(address, **options)
        self.addCleanup(storage.close)
        return storage

    def db(self, address, **options):
        return ZODB.DB(self.open(address, **options))

    def fill(self, address, count=20, padding=0, wrap=lambda storage: storage, **options):
        """Creates items with the value 0, and returns the unmodified client that wrote them."""
        db = ZODB.DB(wrap(self.open(address, ZEO.ClientStorage.ClientStorage, **options)))
        with db.transaction() as connection:
            items = [PersistentMapping(value=0, padding="x" * padding) for _ in range(count)]
            connection.root()["items"] = items
        self.oids = [item._p_oid for item in items]
        return db

    def assert_read_ahead(self, storage, counter="used"):
        if not storage.read_ahead_stats()[counter]:
            raise NoReadAhead(storage.read_ahead_stats())

    def assert_cache_is_current(self, storage, writer):
        storage.ping()
        for oid, serial in storage._cache.contents():
            self.assertEqual(serial, writer.storage.getTid(oid), f"object {u64(oid)}")
