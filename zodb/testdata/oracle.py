# Python 2 runs this file too.
# ruff: noqa: UP004, UP031
"""Describes records as Python 2 or 3 unpickles them, with a stub for every class.

  oracle.py FILE  prints each record of a Data.fs in hexadecimal, a tab, and its description
"""
import binascii
import codecs
import io
import math
import numbers
import struct
import sys
import zlib

from ZODB.ConflictResolution import PersistentReference
from ZODB.FileStorage import FileIterator

PY2 = sys.version_info[0] == 2
TEXT = type(b"".decode())
if PY2:
    try:
        from zodbpickle import binary
        from zodbpickle import fastpickle as pickle
    except ImportError:  # ZODB 3
        import cPickle as pickle

        binary = ()
else:
    import pickle

    binary = bytes


class Call(object):
    def __init__(self, function, new, args):
        self.function, self.new, self.args = function, new, args
        self.state, self.items, self.pairs = None, [], []

    def __call__(self, *args):
        return Call(self, False, args)

    def __setstate__(self, state):
        self.state = state

    def __setitem__(self, key, value):
        self.pairs.append((key, value))

    def append(self, item):
        self.items.append(item)


class Stub(type):
    def __call__(cls, *args):
        if cls.path == ("_codecs", "encode"):
            return codecs.encode(*args)
        if cls.path[0] in ("builtins", "__builtin__") and cls.path[1] in ("set", "frozenset", "bytes"):
            return {"set": set, "frozenset": frozenset, "bytes": bytes}[cls.path[1]](*args)
        return Call(cls, False, args)


def new(cls, *args, **keywords):
    if keywords:
        return Call(stub("copyreg", "__newobj_ex__"), False, (cls, args, keywords))
    return Call(cls, True, args)


STUBS = {}


def stub(*path):
    if path not in STUBS:
        STUBS[path] = Stub("Stub", (object,), {"path": path, "__new__": new})
    return STUBS[path]


class Reference(object):
    def __init__(self, pid):
        self.parsed = PersistentReference(pid)


if not PY2:

    class Unpickler(pickle.Unpickler):
        find_class = staticmethod(stub)
        persistent_load = Reference


def load(record):
    stream = io.BytesIO(zlib.decompress(record[2:]) if record[:2] == b".z" else record)
    if PY2:
        unpickler = pickle.Unpickler(stream)
        unpickler.find_global, unpickler.persistent_load = stub, Reference
    else:
        unpickler = Unpickler(stream)
    header = unpickler.load()
    cls, args = header if isinstance(header, tuple) else (header, None)
    return stub(*cls) if isinstance(cls, tuple) else cls, args or (), unpickler.load()


def hexed(data):
    return binascii.hexlify(data).decode()


def describe(value, seen):
    """Return a text that shows types, contents and sharing. It matches describe in oracle_test.go."""
    if value is None or isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, numbers.Integral):
        return str(value)
    if isinstance(value, float):
        return "nan" if math.isnan(value) else "f" + hexed(struct.pack(">d", value))
    if isinstance(value, TEXT):
        return "u" + hexed(value.encode("utf-8", "surrogatepass"))
    if isinstance(value, bytes):
        return ("b" if isinstance(value, binary) else "s") + hexed(value)
    if isinstance(value, Stub):
        return ":".join(value.path)
    if isinstance(value, Reference):
        ref = value.parsed
        path = getattr(ref.klass, "path", ref.klass) or ("", "")
        return "<%s %s %s %s>" % (hexed(ref.oid), ":".join(path), str(ref.weak).lower(), ref.database_name or "")
    if isinstance(value, tuple):
        return "(%s)" % " ".join([describe(item, seen) for item in value])
    if isinstance(value, (set, frozenset)):
        return "%s(%s)" % (type(value).__name__, " ".join(sorted(describe(item, {}) for item in value)))
    if id(value) in seen:
        return "#%d" % seen[id(value)]
    seen[id(value)] = len(seen)
    if isinstance(value, list):
        return "list" + describe(tuple(value), seen)
    if isinstance(value, dict):
        pairs = sorted(value.items(), key=lambda pair: describe(pair[0], {})) if PY2 else value.items()
        return "dict" + describe(tuple(pairs), seen)
    if isinstance(value, bytearray):
        value = Call(stub("builtins", "bytearray"), False, (bytes(value),))
    parts = value.function, value.new, value.args, value.state, tuple(value.items), tuple(value.pairs)
    return "call" + describe(parts, seen)


def report(record):
    print(hexed(record) + "\t" + describe(load(record), {}))


def report_file(path):
    for transaction in FileIterator(path):
        for record in transaction:
            if record.data:
                report(record.data)


if __name__ == "__main__":
    report_file(sys.argv[1])
