"""Many clients at once, in one process: many.py ADDRESS NUMBER

Each opens a storage and asks the server something. When all have an answer it prints a line, and for
each line of its input it has all of them ask again.
"""
import sys
from concurrent.futures import ThreadPoolExecutor

from ZEO.ClientStorage import ClientStorage

host, _, port = sys.argv[1].rpartition(":")
number = int(sys.argv[2])


def opened(n):
    return ClientStorage((host, int(port)), wait_timeout=60, client_label="client %d" % n)


def asked(storage):
    while True:
        try:
            return storage._call("ping")
        except Exception as error:
            if type(error).__name__ != "ClientDisconnected":
                raise


with ThreadPoolExecutor(number) as pool:
    storages = list(pool.map(opened, range(number)))
    while True:
        list(pool.map(asked, storages))
        print("all", flush=True)
        if not sys.stdin.readline():
            break
