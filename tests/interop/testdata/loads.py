"""A client that loads objects, one after the other, past its cache.

  loads.py ADDRESS...

Each server gets some thousand objects first. Each line on standard input says from which server,
by its number, and how many seconds: 0 2.5. It answers with a line of JSON: how many objects it
has loaded, and the median and the 99th percentile of the microseconds that one took.
"""
import json
import sys
import time

import transaction
from ZEO.ClientStorage import ClientStorage
from ZODB.utils import maxtid, p64

OBJECTS, BATCH = 5000, 1000
RECORD = b"x" * 300


class Server:
    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        # Nothing fits into the cache, so that each load is the server's.
        self.storage = ClientStorage((host, int(port)), wait_timeout=60, cache_size=1)
        self.oids = [self.storage.new_oid() for _ in range(OBJECTS)]
        for start in range(0, OBJECTS, BATCH):
            txn = transaction.TransactionManager(explicit=True).begin()
            self.storage.tpc_begin(txn)
            for oid in self.oids[start : start + BATCH]:
                self.storage.store(oid, p64(0), RECORD, "", txn)
            self.storage.tpc_vote(txn)
            self.storage.tpc_finish(txn)

    def load(self, seconds):
        took = []
        now = time.perf_counter()
        end = now + seconds
        while now < end:
            data, _, _ = self.storage.loadBefore(self.oids[len(took) * 7 % OBJECTS], maxtid)
            if data != RECORD:
                raise AssertionError("this is not what was stored")
            before, now = now, time.perf_counter()
            took.append(now - before)
        took.sort()
        return {
            "loads": len(took),
            "p50": round(took[len(took) // 2] * 1e6),
            "p99": round(took[len(took) * 99 // 100] * 1e6),
        }


def main(*addresses):
    servers = [Server(address) for address in addresses]
    print("{}", flush=True)
    for line in sys.stdin:
        server, seconds = line.split()
        print(json.dumps(servers[int(server)].load(float(seconds))), flush=True)
    for server in servers:
        server.storage.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
