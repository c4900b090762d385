"""Moves the last ITEM from the database 1 to catalog, deletes another object, and runs zeopack on 1.
Every ITEM must then be readable, and the deleted object must be gone.

    moved_items.py HOST:PORT ITEM...
"""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import transaction
import ZEO
import ZODB
from persistent.mapping import PersistentMapping
from persistent.timestamp import TimeStamp
from ZEO.scripts import zeopack
from ZODB.POSException import POSKeyError

address, *items = sys.argv[1:]
host, port = address.split(":")


@contextmanager
def connect() -> Iterator[tuple[Any, Any]]:
    """Yield connections with empty caches. The client's names are not those of the storages."""
    databases: dict[str, Any] = {}
    for name, storage in ("source", "1"), ("target", "catalog"):
        ZODB.DB(ZEO.client((host, int(port)), storage=storage, wait_timeout=120), databases=databases, database_name=name)
    first = databases["source"].open()
    yield first, first.get_connection("target")
    transaction.commit()
    for db in list(databases.values()):
        db.close()


with connect() as (source, target):
    source.root().update(moved=PersistentMapping(name=items[-1]), deleted=PersistentMapping())
    transaction.commit()
    target.root()[items[-1]] = source.root().pop("moved")
    deleted = source.root().pop("deleted")._p_oid
    transaction.commit()
    committed = TimeStamp(source.db().lastTransaction()).timeTime()

# After a failover, tids are some seconds ahead of the clock, from which zeopack takes its pack time.
time.sleep(min(max(committed + 0.1 - time.time(), 0), 60))
zeopack.main([f"{address}:1"])

with connect() as (source, target):
    assert [target.root()[item]["name"] for item in items] == items
    try:
        source.get(deleted)
    except POSKeyError:
        pass
    else:
        sys.exit("the pack has kept the deleted object")
