"""For each input line, unpickles the records of a Data.fs, and prints their number and the processor time.

The line "zodb" selects the C unpickler as ZODB sets it up, with hooks in Python. The line "tuned" selects
that of the standard library, with hooks that run in C.
"""
import functools
import gc
import io
import pickle
import sys
import time

from ZODB._compat import PersistentUnpickler
from ZODB.FileStorage import FileIterator


class Stub:
    def __init__(self, *args):
        pass

    def __setstate__(self, state):
        self.state = state

    __setitem__ = append = extend = __init__


@functools.cache
def stub(module, name):
    return type(name, (Stub,), {})


class Tuned(pickle.Unpickler):
    find_class = staticmethod(stub)
    persistent_load = id


def main():
    records = [record.data for transaction in FileIterator(sys.argv[1]) for record in transaction if record.data]
    gc.freeze()
    kinds = {"zodb": functools.partial(PersistentUnpickler, stub, lambda pid: pid), "tuned": Tuned}
    for line in sys.stdin:
        make = kinds[line.strip()]
        start = time.process_time()
        for record in records:
            unpickler = make(io.BytesIO(record))
            unpickler.load()
            unpickler.load()
        print(len(records), time.process_time() - start, flush=True)


main()
