"""certificate_client.py SECTION ADDRESS

Commits with ZEO's client, and then with zeoraid.client.
Both use SECTION, the <ssl> section that `zeoraid certificate` has printed.
"""
import importlib
import sys

import ZODB.config


def append(section: str, address: str, module: str) -> list[str]:
    """Adds the module of the client to a list in the database, and returns the list."""
    db = ZODB.config.databaseFromString(
        f"%import ZEO\n<zodb>\n<clientstorage>\nserver {address}\n{section}</clientstorage>\n</zodb>")
    try:
        assert type(db.storage).__module__.startswith(module), type(db.storage)
        with db.transaction() as connection:
            root = connection.root()
            clients: list[str] = [*root.get("clients", []), module]
            root["clients"] = clients
        return clients
    finally:
        db.close()


if __name__ == "__main__":
    append(sys.argv[1], sys.argv[2], "ZEO")
    importlib.import_module("zeoraid.activate")
    assert append(sys.argv[1], sys.argv[2], "zeoraid")[-2:] == ["ZEO", "zeoraid"]
