"""Commits to the databases "catalog" and "main" in one transaction; see two_phase_test.go.

Each line of standard input is a command:

    edit N SIZE   store N in both databases, and SIZE bytes in main. Prints "voted" once both
                  have voted and waits for an empty line. Then prints the outcome.
    overlap N     like edit, but a second transaction votes before "voted" and finishes first,
                  and a third commits in between. Both would hang if votes were serial.
    reconnect     open new connections, after a failover.
    read          print N of both databases, as a new client sees it.
"""
import os
import sys

import transaction
import ZODB
from persistent.mapping import PersistentMapping
from ZEO.ClientStorage import ClientStorage
from ZODB.POSException import POSError

ADDRESSES = [(host, int(port)) for host, port in (a.rsplit(':', 1) for a in sys.argv[1].split(','))]


class SlowParticipant:
    """Votes after both databases, when meanwhile has returned."""

    voted = False

    def __init__(self, meanwhile):
        self.meanwhile = meanwhile

    def sortKey(self):
        return '~'

    def tpc_vote(self, txn):
        self.voted = True
        self.meanwhile()

    def tpc_begin(self, txn):
        pass

    commit = abort = tpc_abort = tpc_finish = tpc_begin


def connect():
    databases = {}
    for name in 'catalog', 'main':
        storage = ClientStorage(ADDRESSES, storage=name, wait_timeout=120)
        ZODB.DB(storage, databases=databases, database_name=name, large_record_size=1 << 30)
    connection = databases['main'].open(transaction.TransactionManager())
    return connection, connection.get_connection('catalog').root(), connection.root()


def await_test():
    print('voted', flush=True)
    sys.stdin.readline()


def edit_other(i, n, meanwhile):
    other, *roots = others[i]
    other.sync()
    for root in roots:
        root[f'other {i}']['n'] = n
    other.transaction_manager.get().join(SlowParticipant(meanwhile))
    other.transaction_manager.commit()


def overlap(n):
    def third():
        edit_other(1, n, lambda: None)
        await_test()

    return edit(n, 10, lambda: edit_other(0, n, third))


def edit(n, size, meanwhile=await_test):
    catalog['page']['n'] = n
    main['page'].update(n=n, text=os.urandom(size), pasted=clipboard)
    last = SlowParticipant(meanwhile)
    manager.get().join(last)
    try:
        manager.commit()
    except (OSError, POSError) as e:
        manager.abort()
        print(repr(e), file=sys.stderr)
        return 'failed in the finish' if last.voted else 'refused in the vote'
    return 'committed'


def read():
    connection, catalog, main = connect()
    page = main['page']
    if 'pasted' in page and page['pasted']['text'] != 'cut':  # POSKeyError if a pack removed it
        return 'the pasted object has changed'
    if any(catalog[key]['n'] != main[key]['n'] for key in ('other 0', 'other 1')):
        return 'half of an overlapping transaction was committed'
    answer = f"catalog {catalog['page']['n']}, main {page['n']}"
    for db in connection.db().databases.values():
        db.close()
    return answer


connection, catalog, main = connect()
manager = connection.transaction_manager
catalog['page'], main['page'] = PersistentMapping(n=0), PersistentMapping(n=0)
for root in catalog, main:
    root['other 0'], root['other 1'] = PersistentMapping(n=0), PersistentMapping(n=0)
main['cut'] = clipboard = PersistentMapping(text='cut')
manager.commit()
del main['cut']  # garbage until the first edit links it again
manager.commit()
others = connect(), connect()
print('ready', flush=True)

for line in iter(sys.stdin.readline, ''):
    command, *args = line.split()
    if command == 'reconnect':
        connection, catalog, main = connect()
        manager, clipboard = connection.transaction_manager, main['page']['pasted']
        others = connect(), connect()
        print('connected', flush=True)
    else:
        print({'edit': edit, 'overlap': overlap, 'read': read}[command](*map(int, args)), flush=True)
