"""Side channels: blocking connections on which application threads load objects."""

from __future__ import annotations

import contextlib
import io
import logging
import pickle
import socket
import ssl
import struct
import threading
import time
from typing import Any, Callable, NoReturn, TypeVar

from zeoraid.client.cache import Revisions, TieredCache

logger = logging.getLogger("zeoraid.client")

T = TypeVar("T")

MAX_CHANNELS = 32
MAX_READ_AHEAD = 1 << 20  # bytes in one reply
MIN_BACKOFF, MAX_BACKOFF = 1.0, 60.0  # seconds

# Waits are counted in intervals, not measured. A process that is suspended, or a thread that
# cannot get the GIL, then loses one interval, however long the pause is.
INTERVALS_PER_TIMEOUT = 5
OPEN_INTERVALS = 2
# A load outlasts the detection of a hung server, so that it continues on the next server.
LOAD_INTERVALS = 8


class ChannelError(Exception):
    """The server refused a call or did not answer it, or its reply is malformed."""


class _DataUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> NoReturn:
        raise ChannelError(f"reply refers to the global {module!r}.{name!r}")


def set_tcp_timeouts(sock: Any, interval: float, timeout: float) -> None:
    """Makes the kernel close a TCP connection whose peer acknowledges nothing for timeout seconds."""
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    seconds = max(1, round(interval))
    options = {"TCP_KEEPIDLE": seconds, "TCP_KEEPINTVL": seconds, "TCP_USER_TIMEOUT": int(timeout * 1000)}
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _set_io_timeout(sock: socket.socket, seconds: float) -> None:
    if isinstance(sock, ssl.SSLSocket):
        sock.settimeout(seconds)
        return
    # Python's timeout adds a poll to each call, and the thread competes for the GIL after both.
    sock.settimeout(None)
    timeval = struct.pack("ll", *divmod(int(seconds * 1e6), 1_000_000))
    for option in socket.SO_RCVTIMEO, socket.SO_SNDTIMEO:
        sock.setsockopt(socket.SOL_SOCKET, option, timeval)


def _frame(body: bytes) -> bytes:
    return len(body).to_bytes(4, "big") + body


def _message(method: str, *args: object, one_way: bool = False) -> bytes:
    return _frame(pickle.dumps((0, one_way, method, args), 3))


def _retry(intervals: int, operation: Callable[..., T], *args: object) -> T:
    for _ in range(intervals):
        try:
            return operation(*args)
        except (socket.timeout, BlockingIOError):
            pass
    raise ChannelError("no reply from the server")


def _receive(sock: socket.socket, intervals: int) -> bytes:
    """Returns the body of the next frame. The server sends one frame for each request."""
    data = bytearray()
    missing = 4
    while missing > 0:
        chunk = _retry(intervals, sock.recv, min(max(missing, 1 << 16), MAX_READ_AHEAD))
        if not chunk:
            raise ChannelError("connection closed by the server")
        data += chunk
        missing = 4 - len(data) + (int.from_bytes(data[:4], "big") if len(data) >= 4 else 0)
    return bytes(memoryview(data)[4:])


def _call(sock: socket.socket, request: bytes, intervals: int) -> Any:
    sock.sendall(request)
    # Without peek, which BytesIO lacks, the unpickler calls read for every opcode.
    reply = io.BufferedReader(io.BytesIO(_receive(sock, intervals)), 1 << 16)
    _, failed, name, result = _DataUnpickler(reply).load()
    if failed or name != ".reply":
        raise ChannelError(f"server replied {result!r:.200}")
    return result


class ChannelPool:
    """The side channels of one main connection, a Protocol of ZEO.

    The server accepts the token only while that connection is open, so a channel cannot reach
    another server, or the same one after a restart (rule Y3).
    """

    def __init__(self, main: Any, token: bytes, cache: TieredCache, interval: float, stats: dict[str, int]) -> None:
        self.main = main
        self._token = token
        self._cache = cache
        self._interval = interval
        self._stats = stats
        # A host name may resolve to several servers.
        self._address = main.get_peername() if isinstance(main.addr, tuple) else main.addr
        self._family = main.sm_protocol.transport.get_extra_info("socket").family
        self._report_at = 0  # the value of cache.released at which to send the cache's contents
        self._idle: list[socket.socket] = []

        self._lock = threading.RLock()  # guards the attributes below, and the closing of sockets
        self._sockets: set[socket.socket] = set()  # idle, in use, or being opened
        self._closed = False
        self._backoff = 0.0
        self._retry_at = 0.0

    def load(self, oid: bytes, before: bytes) -> Revisions | None:
        """Returns the requested revision and those read ahead, or None if ZEO's client must load it."""
        sock = None
        try:
            try:
                sock = self._idle.pop()
            except IndexError:
                if len(self._sockets) >= MAX_CHANNELS or time.monotonic() < self._retry_at:
                    return None
                sock = self._open()
            revisions = self._load(sock, oid, before)
            done, sock = sock, None
            self._release(done)
            return revisions
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            if sock is not None:  # the idle channels have probably failed too
                self._close_idle()
            self._back_off(error)
            return None
        finally:
            if sock is not None:  # also after an interrupt, which leaves a reply unread
                self._discard(sock)

    def _load(self, sock: socket.socket, oid: bytes, before: bytes) -> Revisions | None:
        cache = self._cache
        used = cache.used_by_thread.oids
        budget = min(cache.limit // 4, MAX_READ_AHEAD)
        request = _message("load_ahead", oid, before, threading.get_ident() % (1 << 63), b"".join(used), budget)
        used.clear()
        # The server does not repeat an object, so it must learn what the cache has lost.
        if cache.released >= self._report_at:
            self._report_at = cache.released + cache.limit // 2 + 1
            request = _message("set_held", cache.held(), one_way=True) + request
        result = _call(sock, request, LOAD_INTERVALS)
        self._backoff = 0.0
        self._stats["requests"] += 1
        if result is None:
            return None
        data, serial, end, _, extras = result
        revisions: Revisions = extras
        self._stats["received"] += len(revisions)
        revisions[oid] = data, serial, end
        return revisions

    def probe(self) -> bool:
        """Reports whether the server responds on a channel and still knows the main connection."""
        sock = None
        try:
            try:
                sock = self._idle.pop()  # the server opens none during a failover or at its connection limit
            except IndexError:
                sock = self._open()
            _call(sock, _message("alive"), OPEN_INTERVALS)
        except Exception:  # noqa: BLE001 - as in load
            if sock is not None:
                self._discard(sock)
            return False
        self._release(sock)
        return True

    def _open(self) -> socket.socket:
        sock = socket.socket(self._family, socket.SOCK_STREAM)
        try:
            context: ssl.SSLContext | None = self.main.ssl
            if context is not None:
                host = self.main.addr[0] or "127.0.0.1" if isinstance(self.main.addr, tuple) else None
                name = host if self.main.ssl_server_hostname is None else self.main.ssl_server_hostname
                sock = context.wrap_socket(sock, server_hostname=name or None, do_handshake_on_connect=False)
            with self._lock:
                if self._closed:
                    raise ChannelError("main connection closed")
                self._sockets.add(sock)
            set_tcp_timeouts(sock, self._interval, self._interval * LOAD_INTERVALS)
            if self._family in (socket.AF_INET, socket.AF_INET6):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.settimeout(self._interval * OPEN_INTERVALS)
            sock.connect(self._address)
            _set_io_timeout(sock, self._interval)
            if isinstance(sock, ssl.SSLSocket):
                _retry(OPEN_INTERVALS, sock.do_handshake)
            _receive(sock, OPEN_INTERVALS)  # the server accepts pickles whichever encoding it announces
            _call(sock, _frame(b"Z5") + _message("attach_loads", self._token), OPEN_INTERVALS)
        except BaseException:
            self._discard(sock)
            raise
        return sock

    def _back_off(self, error: Exception) -> None:
        with self._lock:
            now = time.monotonic()
            if self._closed or now < self._retry_at:
                return
            self._stats["failures"] += 1
            backoff = self._backoff = min(max(2 * self._backoff, MIN_BACKOFF), MAX_BACKOFF)
            self._retry_at = now + backoff
        logger.warning("side channel to %s failed, opening no other for %g s: %r", self._address, backoff, error)

    def _release(self, sock: socket.socket) -> None:
        self._idle.append(sock)
        if self._closed:
            self._close_idle()

    def _discard(self, sock: socket.socket) -> None:
        with self._lock:
            self._sockets.discard(sock)
            sock.close()

    def _close_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._discard(self._idle.pop())

    def close(self) -> None:
        """Closes the idle channels, and wakes the threads that wait on the others."""
        with self._lock:
            self._closed = True
            for sock in self._sockets:
                with contextlib.suppress(OSError):
                    # SSLSocket.shutdown would remove the TLS layer under the waiting thread.
                    socket.socket.shutdown(sock, socket.SHUT_RDWR)
        self._close_idle()
