"""The zodburi scheme zeoraid://, which has the syntax of zeo://, but can list several hosts."""

from __future__ import annotations

import os
import re
from typing import Any, Callable
from urllib.parse import parse_qsl, unquote, urlsplit

from zodburi.resolvers import ClientStorageURIResolver

from zeoraid.client import ClientStorage

DEFAULT_PORT = 9991  # that of zeo://


class _Options(ClientStorageURIResolver):  # type: ignore[misc]
    # Without the deprecated demostorage, which zodburi then reports as unknown.
    _int_args = (*(name for name in ClientStorageURIResolver._int_args if name != "demostorage"), "server_sync")
    _string_args = (*ClientStorageURIResolver._string_args, "server_timeout")


def _address(host: str) -> tuple[str, int]:
    parts = urlsplit("//" + host)
    return parts.hostname or "", parts.port or DEFAULT_PORT


def _addresses(hosts: str, path: str) -> list[tuple[str, int]]:
    """Parses a list strictly, because a wrong entry would otherwise show only in a failover."""
    entries = [unquote(host).strip() for host in hosts.split(",")]
    for entry in entries:
        if not re.fullmatch(r"\S+:\d+", entry):
            raise ValueError(f"zeoraid:// URI: {entry!r} in the list of hosts is not HOST:PORT")
    if path.strip("/"):
        raise ValueError(f"zeoraid:// URI: unexpected path {path!r}; name a storage with ?storage=NAME")
    return [_address(entry) for entry in entries]


def resolve(uri: str) -> tuple[Callable[[], ClientStorage], dict[str, Any]]:
    """Returns a factory for the storage, and the parameters that remain for the database."""
    address: str | tuple[str, int] | list[tuple[str, int]]
    authority = re.match(r"[^:]*://([^/?#]+)", uri)  # urlsplit rejects a list with IPv6 addresses
    if authority:
        parts = urlsplit("//host" + uri[authority.end() :])
        address = _addresses(authority[1], parts.path) if "," in authority[1] else _address(authority[1])
    else:
        parts = urlsplit(uri)
        address = os.path.normpath(parts.path)
    options, remaining = _Options().interpret_kwargs(dict(parse_qsl(parts.query)))
    return lambda: ClientStorage(address, **options), remaining
