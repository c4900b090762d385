"""An application with one or more databases. Usage: client.py NAME HOST:PORT DIR DATABASE...

It answers each line of its input with a line of JSON:

    commit KEY  stores a blob under KEY in every database, in one transaction
    link        makes its entries in the first database refer to those in the last
    read        lists the keys of all clients, through its caches, and follows those references
    fetch       does the same with new connections and no caches
"""
import json
import logging
import sys
import tempfile

import transaction
import ZODB
from BTrees.OOBTree import OOBTree
from persistent.mapping import PersistentMapping
from ZEO.ClientStorage import ClientStorage
from ZODB.blob import Blob
from ZODB.Connection import Connection
from ZODB.utils import u64

NAME, ADDRESS, DIR, *DATABASES = sys.argv[1:]


def connect():
    host, port = ADDRESS.split(':')
    databases = {}
    try:
        for name in DATABASES:
            storage = ClientStorage((host, int(port)), storage=name, wait_timeout=2, disconnect_poll=.1,
                                    server_sync=True, blob_dir=tempfile.mkdtemp(dir=DIR))
            ZODB.DB(storage, databases=databases, database_name=name)
        main = databases[DATABASES[0]].open(transaction.TransactionManager(explicit=True))
        for name in DATABASES[1:]:
            main.get_connection(name)
        return main
    except Exception:
        close(databases)
        raise


def close(databases):
    for db in list(databases.values()):
        db.storage.close()


def commit(main, key):
    main.transaction_manager.get().note(key)
    entries = {}
    for name, connection in main.connections.items():
        root = connection.root()
        if NAME not in root:
            root[NAME] = OOBTree()
        entries[name] = root[NAME][key] = PersistentMapping(blob=Blob(key.encode()))
    main.transaction_manager.commit()
    return {'tids': {name: u64(entry._p_serial) for name, entry in entries.items()}}


def link(main: Connection) -> dict:
    peers = main.get_connection(DATABASES[-1]).root()[NAME]
    for key, entry in main.root()[NAME].items():
        if key in peers:
            entry['peer'] = peers[key]
    main.transaction_manager.commit()
    return {}


def read(main):
    keys = {name: {} for name in main.connections}
    for name, connection in main.connections.items():
        for tree in connection.root().values():
            for key, entry in tree.items():
                for holder in entry, entry.get('peer', entry):
                    with holder['blob'].open() as f:
                        assert f.read().decode() in (key, key.upper() + "+"), key  # a test converts the blobs
                keys[name][key] = True
    return {'keys': keys}


def transact(main, action, *args):
    try:
        main.transaction_manager.begin()
        return action(main, *args)
    finally:
        try:
            main.transaction_manager.abort()
        except transaction.interfaces.NoTransaction:
            pass


def fetch():
    main = connect()
    try:
        return transact(main, read)
    finally:
        close(main.db().databases)


def serve():
    main = None
    actions = {'commit': commit, 'link': link, 'read': read}
    for line in sys.stdin:
        verb, *args = line.split()
        try:
            main = main or connect()
            reply = fetch() if verb == 'fetch' else transact(main, actions[verb], *args)
        except Exception as e:  # noqa: BLE001
            reply = {'error': repr(e)}
        print(json.dumps(reply), flush=True)


logging.disable()
serve()
