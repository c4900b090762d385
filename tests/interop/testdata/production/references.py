"""Creates, or follows, a reference from each database to an object that is garbage in the other.

    references.py create|follow
"""

import sys

import transaction
import ZEO
import ZODB
from persistent.mapping import PersistentMapping

databases: dict[str, ZODB.DB] = {}
for name in "main", "catalog":
    ZODB.DB(ZEO.client(("10.0.0.2", 8100), storage=name), databases=databases, database_name=name)
main = databases["main"].open()
catalog = main.get_connection("catalog")
for source, target in (main, catalog), (catalog, main):
    if sys.argv[1] == "create":
        obj = PersistentMapping(kept=True)
        target.add(obj)
        transaction.commit()
        source.root()["foreign"] = obj
        transaction.commit()
    else:
        assert source.root()["foreign"]["kept"]
for db in databases.values():
    db.close()
