"""The zodburi scheme zeoraid://, which has the syntax of zeo://, but can list several hosts."""

from __future__ import annotations

import os
import re
from typing import Any, Callable
from urllib.parse import parse_qsl, urlsplit

from zodburi.resolvers import ClientStorageURIResolver

from zeoraid.client import ClientStorage

DEFAULT_PORT = 9991  # that of zeo://


class _Options(ClientStorageURIResolver):  # type: ignore[misc]
    # Without the deprecated demostorage, which zodburi then reports as unknown.
    _int_args = (*(name for name in ClientStorageURIResolver._int_args if name != "demostorage"), "server_sync")
    _string_args = (*ClientStorageURIResolver._string_args, "server_timeout")


def _address(host: str) -> tuple[str, int]:
    if not host:
        raise ValueError("a zeoraid:// URI has an empty entry in its list of hosts")
    parts = urlsplit("//" + host)
    return parts.hostname or "", parts.port or DEFAULT_PORT


def resolve(uri: str) -> tuple[Callable[[], ClientStorage], dict[str, Any]]:
    """Returns a factory for the storage, and the parameters that remain for the database."""
    address: str | tuple[str, int] | list[tuple[str, int]]
    authority = re.match(r"[^:]*://([^/?#]+)", uri)  # urlsplit rejects a list with IPv6 addresses
    if authority:
        parts = urlsplit("//host" + uri[authority.end() :])
        hosts = [_address(host.strip()) for host in authority[1].split(",")]
        address = hosts if len(hosts) > 1 else hosts[0]  # ZEO derives the storage's name from it
    else:
        parts = urlsplit(uri)
        address = os.path.normpath(parts.path)
    options, remaining = _Options().interpret_kwargs(dict(parse_qsl(parts.query)))
    return lambda: ClientStorage(address, **options), remaining
