"""The zodburi scheme zeoraid://, which has the syntax of zeo://."""

from __future__ import annotations

import os
from typing import Any, Callable
from urllib.parse import parse_qsl, urlsplit

from zodburi.resolvers import ClientStorageURIResolver

from zeoraid.client import ClientStorage

DEFAULT_PORT = 9991  # that of zeo://


class _Options(ClientStorageURIResolver):  # type: ignore[misc]
    # Without the deprecated demostorage, which zodburi then reports as unknown.
    _int_args = (*(name for name in ClientStorageURIResolver._int_args if name != "demostorage"), "server_sync")
    _string_args = (*ClientStorageURIResolver._string_args, "server_timeout")


def resolve(uri: str) -> tuple[Callable[[], ClientStorage], dict[str, Any]]:
    """Returns a factory for the storage, and the parameters that remain for the database."""
    parts = urlsplit(uri)
    address = (parts.hostname or "", parts.port or DEFAULT_PORT) if parts.netloc else os.path.normpath(parts.path)
    options, remaining = _Options().interpret_kwargs(dict(parse_qsl(parts.query)))
    return lambda: ClientStorage(address, **options), remaining
