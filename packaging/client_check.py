"""Checks that zodburi and ZConfig find the client of the installed wheel. The argument is HOST:PORT."""

import sys

import ZODB
import ZODB.config
import zodburi


def check(db: ZODB.DB) -> None:
    db.open().root()._p_activate()
    assert db.storage.read_ahead_stats()["requests"] > 0
    db.close()


check(ZODB.DB(zodburi.resolve_uri(f"zeoraid://{sys.argv[1]}")[0]()))
check(ZODB.DB(ZODB.config.storageFromString(f"%import zeoraid.activate\n<zeoclient>\nserver {sys.argv[1]}\n</zeoclient>")))
