# Python 2 runs this file too.
# ruff: noqa: UP004, UP031
"""Generates values with Python 2 or 3, and prints their records as oracle.py does.

  values.py pickles COUNT  pickles them in every protocol
  values.py database FILE  stores them in a new Data.fs, with trees and every kind of reference
  values.py codec FILE     the same, with only what zodb-json-codec can represent
"""
import collections
import datetime
import decimal
import io
import random
import sys
import uuid
import zlib

import oracle
import persistent
import transaction
import ZODB
from BTrees import IFBTree, OOBTree
from persistent.wref import WeakRef
from ZODB.FileStorage import FileStorage
from ZODB.MappingStorage import MappingStorage

RANDOM = random.Random(1)
FOR_CODEC = sys.argv[1] == "codec"


class Classic:
    pass


class Plain(object):
    pass


class Arguments(object):
    def __getnewargs__(self):
        return 1, "a"


class Keywords(object):
    def __getnewargs_ex__(self):
        return (1,), {"a": 2}


class ListLike(list):
    pass


class DictLike(dict):
    pass


class Page(persistent.Persistent):
    pass


class PageWithArguments(Page):
    def __getnewargs__(self):
        return (1,)


def text(escaped):
    return escaped.decode("unicode-escape")


def constants():
    found = [None, True, False, 0.0, -0.0, 1e100, 5e-324, "", "name", b"", (), Plain, 1j, bytearray(b"\xff")]
    found += [sign * 2**bits + step for sign in (1, -1) for bits in (0, 8, 16, 31, 32, 63, 64, 2100) for step in (-1, 0)]
    found += [bytes(bytearray(range(256))), text(b"\\\\u0041\\\\\\n\\r\\0\\x1a'\"\\xe4\\u20ac\\U0001f600"), "x" * 300]
    found += [datetime.date(1, 2, 3), datetime.timedelta(-1, 2, 3), decimal.Decimal("1.50"), uuid.UUID(int=5), uuid.UUID(int=2**127)]
    zones = [None]
    if FOR_CODEC:
        import pytz

        zones += [pytz.utc, pytz.timezone("Europe/Berlin"), pytz.FixedOffset(60)]
        zones += [datetime.timezone(datetime.timedelta(hours=hours)) for hours in (-5.5, 0, 2)]
    else:
        found += [float("nan"), float("-inf"), text(b"\\ud800")]
    for zone in zones:
        for micros in 0, 600:
            found += [datetime.datetime(2020, 12, 31, 23, 4, 5, micros, zone), datetime.time(1, 2, 3, micros, zone)]
    return found


def key():
    return RANDOM.choice([RANDOM.randint(-70000, 70000), "k%d" % RANDOM.randrange(99), (1, b"\xff"), RANDOM.random()])


def value(leaves, depth, made):
    """Return a random value. It can repeat those in made, even unfinished ones, which makes cycles."""
    if depth == 0 or RANDOM.random() < 0.3:
        return RANDOM.choice(made if made and not FOR_CODEC and RANDOM.random() < 0.1 else leaves)
    kinds = [tuple, set, frozenset, list, dict, ListLike, DictLike, collections.OrderedDict, Classic, Plain, Arguments]
    kind = RANDOM.choice(kinds + [Keywords] * (sys.argv[1] == "pickles"))
    count = range(RANDOM.randrange(5))
    if kind is tuple:
        return tuple(value(leaves, depth - 1, made) for _ in count)
    if kind in (set, frozenset):
        return kind(key() for _ in count)
    result = kind()
    if kind in (list, dict, Classic, Plain):  # old protocols cannot pickle a cycle through the others
        made.append(result)
    for _ in count:
        if isinstance(result, list):
            result.append(value(leaves, depth - 1, made))
        elif isinstance(result, dict):
            result[key()] = value(leaves, depth - 1, made)
        if hasattr(result, "__dict__") and RANDOM.random() < 0.5:
            setattr(result, RANDOM.choice("abc"), value(leaves, depth - 1, made))
    return result


def pickles(count):
    leaves = constants()
    words = [str(i) for i in range(12000)]  # several batches and frames, and a long memo
    loop = ([], 1, 2, 3)
    loop[0].append(loop)
    states = [leaves, words + words[-9:], loop] + [value(leaves, 4, []) for _ in range(count)]
    for number, state in enumerate(states):
        for protocol in range(oracle.pickle.HIGHEST_PROTOCOL + 1):
            out = io.BytesIO()
            pickler = oracle.pickle.Pickler(out, protocol)
            pickler.dump(RANDOM.choice([Plain, (Plain, None), (Plain, (1,)), (("m", "C"), None)]))
            pickler.dump(state)
            oracle.report(out.getvalue() if number % 5 else b".z" + zlib.compress(out.getvalue()))


def database(path):
    db = ZODB.DB(FileStorage(path), database_name="main")
    ZODB.DB(MappingStorage(), databases=db.databases, database_name="other")
    connection = db.open()
    near, far = [Page()], [Page(), PageWithArguments()]
    if not FOR_CODEC:
        near.append(PageWithArguments())
    connection.get_connection("other").root()["far"] = far
    transaction.commit()
    leaves = constants() + near + far + [WeakRef(near[0]), WeakRef(far[0])]
    root = connection.root()
    root["leaves"] = leaves
    root["pages"] = OOBTree.OOBTree()
    for number in range(300):
        page = root["pages"][str(number)] = Page()
        page.value = value(leaves, 4, [])
    for size in 0, 2, 300:
        root["sets%d" % size] = [kind(range(size)) for kind in (OOBTree.OOSet, IFBTree.IFTreeSet)]
        root["maps%d" % size] = [kind(dict.fromkeys(range(size), 0.1)) for kind in (OOBTree.OOBucket, IFBTree.IFBTree)]
    transaction.commit()
    db.close()
    oracle.report_file(path)


if sys.argv[1] == "pickles":
    pickles(int(sys.argv[2]))
else:
    database(sys.argv[2])
