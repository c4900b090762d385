"""Has Python's own BTrees judge the merges of another program.

    merge.py FIRST COUNT

Writes COUNT cases to standard output, chosen at random from the seeds FIRST and the next
ones: the records of an object before, as committed, and as it is to be written, in hex. For
each it reads a line: "ok" and the merged record, "conflict" and BTrees' reason, or "refused"
and why; the last two begin with "final-" if a client may not try either. It compares that with
what ZODB and BTrees make of the case, checks that no change is lost, and prints a line that
begins with "!" for each difference, and one with "=" at the end that counts the outcomes.

Needs ZODB and BTrees.
"""
import collections
import datetime
import decimal
import io
import logging
import pickle
import random
import struct
import sys
import typing

import BTrees.IOBTree
import BTrees.LOBTree
import BTrees.OOBTree
from BTrees.Length import Length
from ZODB import ConflictResolution
from ZODB._compat import PersistentPickler, PersistentUnpickler
from ZODB.POSException import BTreesConflictError, ConflictError
from ZODB.utils import p64

FAMILIES = "OO OI OL OU OQ IO II IF IU LO LL LF LQ UO UU UF UI QO QQ QF QL fs".split()
LIMITS = {"I": (-2**31, 2**31 - 1), "U": (0, 2**32 - 1), "L": (-2**63, 2**63 - 1), "Q": (0, 2**64 - 1)}


# Values.

class Global:
    """Stands for a class that cannot be imported here."""

    def __init__(self, module, name):
        self.args = module, name


class Thing:
    """An instance that is equal to its copies."""

    def __init__(self, **attributes: object) -> None:
        self.__dict__.update(attributes)

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and vars(other) == vars(self)


class Row(list):
    """Is pickled as an instance, with its items appended."""


class Exact:
    """Makes Python compare a value strictly, so that 1 is not True, NaN is NaN, and dicts have an order."""

    def __init__(self, value: object) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Exact) and canonical(other.value, {}) == canonical(self.value, {})


def reference(data):
    return ConflictResolution.PersistentReference(data)


def integers(r, letter, n):
    low, high = LIMITS[letter]
    near = [i for i in range(-n, n) if low <= i]
    return r.sample(near + [low, low + 1, high - 1, high], n)


def texts(r, n):
    return r.sample(["", "a", "b", "ab", "abc", "B", "z" * 300, "key", "zz", "0", "10", "9", "x y", "n\n", "q", "r"], n)


def unicodes(r, n):
    return r.sample(["", "\x7f", "\xe9", "\xff", "\u0100", "\uffff", "\U0001f600", "e\u0301", "a", "\u20ac", "b", "zz", "\U00010000"], n)


def object_keys(r, n, plain):
    """Returns n different keys that have an order, and whether all Pythons agree on it."""
    kind = r.randrange(9)
    if kind == 0:
        return integers(r, "L", n), True
    if kind == 1:
        return r.sample([2**k * s for k in (0, 8, 62, 63, 64, 90) for s in (1, -1)], n), True
    if kind == 2 and not plain:
        return unicodes(r, n), True
    if kind == 3 and not plain:
        return [t.encode("utf-8") for t in unicodes(r, n)], True
    if kind == 4:
        return [(t, i) for t, i in zip(r.sample(texts(r, n) * 2, n), range(n))], True
    if kind == 5:
        return [None] + integers(r, "I", n - 1), True
    if kind == 6:
        return r.sample([i / 4 for i in range(-n, n)] + [float("inf"), -float("inf"), 1e300], n), True
    if kind == 7 and not plain:
        return r.sample(list(range(n)) + [i + 0.5 for i in range(n)], n), False
    return texts(r, n), True


def lookalikes() -> list:
    """Returns groups of values that are easily taken for each other, as most are by Python's ==."""
    ab, ba, empty = {"a": 1, "b": 2}, {"b": 2, "a": 1}, []
    groups = [
        [0, False, 0.0, -0.0], [1, True, 1.0, decimal.Decimal("1"), decimal.Decimal("1.0")], [float("nan"), "a", b"a"],
        [(1,), (True,), [1], [1.0], Row([1])], [{1: 0}, {True: 0}, {1: False}], [{1}, {True}, frozenset([1])],
        [ab, ba, collections.OrderedDict(ab), collections.OrderedDict(ba)], [(ab,), (ba,)], [[0, ab], [0, ba]], [{0: ab}, {0: ba}],
        [Thing(**ab), Thing(**ba)], [Thing(menu=ab), Thing(menu=ba)], [(empty, empty), ([], [])],
        [datetime.datetime(2000, 1, 1, h, tzinfo=datetime.timezone(datetime.timedelta(hours=h))) for h in (0, 1)],
    ]
    return groups + [[reference((p64(1), Thing)), reference((p64(1), Row)), reference(p64(1))]]


def unordered_value(r: random.Random, depth: int = 2) -> object:
    """Returns one of few values, so that equal ones are frequent. Equal sets differ in order."""
    kind = r.randrange(12 if depth else 3)
    if kind < 3:
        return r.choice([None, 2, 2.5, "a", b"a", 2**70, datetime.date(2000, 1, 1), decimal.Decimal("1.5"), Thing])
    keys = r.sample([0, 8, 16, "a", (0, "a"), frozenset(r.sample([0, 8], 2))], r.randrange(4))
    if kind < 5:
        return set(keys) if kind == 3 else frozenset(keys + ["frozen"])
    items = [(key, unordered_value(r, depth - 1)) for key in keys]
    if kind < 8:
        return dict(items)
    if kind == 8:
        return collections.OrderedDict(items + [("ordered", None)])
    if kind == 9:
        return Thing(**{"a%d" % i: v for i, (_, v) in enumerate(items)})
    sequence = r.choice([list, tuple, Row, collections.deque])
    return sequence([v for _, v in items] + [sequence.__name__])


def restate(r: random.Random, value: object) -> object:
    """Returns an equal value whose sets, dicts and attributes are in another order. Only the sets are unchanged."""
    if type(value) is dict:
        return {k: restate(r, value[k]) for k in r.sample(list(value), len(value))}
    if type(value) is Thing:
        return Thing(**dict(r.sample(list(vars(value).items()), len(vars(value)))))
    if isinstance(value, (set, frozenset)):
        return type(value)(r.sample(sorted(value, key=repr), len(value)))
    if type(value) is list or type(value) is tuple:
        return type(value)(restate(r, v) for v in value)
    return value


def object_values(r, n, plain):
    kind = r.randrange(10)
    refs = [reference((p64(i + 1), BTrees.OOBTree.OOBTree)) for i in range(n)]
    if plain:
        refs = [reference((p64(i + 1).decode("ascii"), Global("app.model", "Thing"))) for i in range(n)]
    if kind < 3:
        return refs, True
    if kind == 3:
        if plain:
            return refs, True
        return [r.choice([reference(p64(i)), reference(["w", (p64(i),)]), reference(["n", ("other", p64(i))]),
                          reference(["m", ("other", p64(i), BTrees.OOBTree.OOBTree)])]) for i in range(n)], True
    if kind == 4:
        return texts(r, n), True
    if kind == 5:
        return [(t, ref, 1.5, True, None) for t, ref in zip(texts(r, n), refs)], True
    if kind == 6:
        shared = ["shared", 1]
        return [r.choice([shared, [], [t], [t, t, "x"], [shared, t]]) for t in texts(r, n)], False  # sharing may conflict
    if kind == 7:
        return r.sample([None, True, False, -1, 4, 2, 3, -5, 70000, 2**40, 2**70, -2**31, 255, 256, 65535, 65536], n), True
    if kind == 8:
        return [{j: r.choice([2.5, refs[0]]) for j in range(i % 4)} for i in range(n)], False
    return integers(r, "L", n), True


def values_of(r, letter, n, plain, keys):
    if letter == "O":
        return (object_keys if keys else object_values)(r, n, plain)
    if letter == "F":
        return r.sample([i / 8 for i in range(-n, n)] + [float("inf"), 2.0**100], n), True
    if letter == "f":
        return [bytes(r.sample([0, 1, 65, 127, 128, 255], 2)) for _ in range(n)], True
    if letter == "s":
        return [bytes(r.sample(range(256), 6)) for _ in range(n)], True
    return integers(r, letter, n), True


# States.

def change(r, state, keys, values):
    """Makes a few changes, most of them such as can be merged."""
    state = dict(state)
    for _ in range(r.choice([0, 1, 1, 1, 2, 2, 3, 8])):
        key = r.choice(keys)
        if key in state and r.random() < 0.5:
            del state[key]
        else:
            state[key] = r.choice(values)
    return state


def states(r, module, prefix, plain):
    """Returns a class, three states of it, and whether they are plain data."""
    kind = r.choice(["Bucket", "Set", "BTree", "TreeSet"])
    cls = getattr(module, prefix + kind)
    keys, certain = values_of(r, prefix[0], 12, plain, True)
    values, also = values_of(r, prefix[1], 12, plain, False)
    if kind in ("Set", "TreeSet"):
        also = True
    size = r.choice([0, 1, 2, 5, 8, 8, 8])
    old = {k: r.choice(values) for k in r.sample(keys, min(size, len(keys)))}
    if kind in ("Bucket", "Set"):
        neighbours = [reference((p64(i).decode("ascii") if plain else p64(i), cls)) for i in (100, 101)]
        usual = r.choice([None, neighbours[0]])
    out = []
    for state in old, change(r, old, keys, values), change(r, old, keys, values):
        obj = cls(state if kind in ("Bucket", "BTree") else list(state))
        got = obj.__getstate__()
        if kind in ("Bucket", "Set"):
            follows = usual if r.random() < 0.97 else r.choice([None] + neighbours)
            if follows is not None:
                got = got + (follows,)
        elif r.random() < 0.02:  # it has grown
            child = reference((p64(7).decode("ascii") if plain else p64(7), cls))
            got = (child, keys[0], child), child
        out.append(got)
    return cls, out, certain and also


def unordered_states(r: random.Random, exact: bool) -> tuple:
    """Returns a class, three states of it whose values need a strict comparison, and whether they must be merged."""
    cls = r.choice([BTrees.IOBTree.IOBucket, BTrees.OOBTree.OOBucket, BTrees.LOBTree.LOBTree])
    keys: list = list(range(12))
    certain = True
    if exact and cls is BTrees.OOBTree.OOBucket and r.random() < 0.3:  # only a client knows their order
        keys, certain = [datetime.date(2000, 1, 1 + k) for k in keys], False
    values = r.choice(lookalikes()) + [2, 3] if exact else [unordered_value(r) for _ in range(6)]
    if isinstance(values[0], (datetime.datetime, ConflictResolution.PersistentReference)):
        certain = False  # UTC is always shared, and a replaced reference is refused
    sharing = r.random() < 0.3
    old = {k: r.choice(values) for k in r.sample(keys, r.choice([1, 2, 5, 8]))}
    out = []
    for i, state in enumerate([old, change(r, old, keys, values), change(r, old, keys, values)]):
        if not exact:
            state = {k: restate(r, v) if r.random() < 0.2 else v for k, v in state.items()}
        if not sharing:
            state = {k: v if isinstance(v, ConflictResolution.PersistentReference) else pickle.loads(pickle.dumps(v)) for k, v in state.items()}
        if i and exact and cls is BTrees.OOBTree.OOBucket and r.random() < 0.3:
            other = r.choice([{0: False, 1: True}, {2: 2.0}])
            state, certain = {other.get(k, k): v for k, v in state.items()}, False
        out.append(cls(state).__getstate__())
    return cls, out, certain and not sharing


def case(seed):
    """Returns the records of a case, whether Go has to know all that is in it, and its judge."""
    r = random.Random(seed)
    if r.random() < 0.35:
        exact = r.random() < 0.5
        cls, triple, certain = unordered_states(r, exact)
        return [dump3(cls, state) for state in triple], certain, "exact" if exact else "pure"
    plain = r.random() < 0.3  # as Python 2 writes it
    if r.random() < 0.05:
        base = r.choice([0, 5, 2**31 - 3, 2**63 - 2, 2**70])
        cls, triple, certain = Length, [base + r.randrange(-9, 9) for _ in range(3)], True
    else:
        prefix = r.choice(FAMILIES[:-1] if plain else FAMILIES)
        __import__("BTrees.%sBTree" % prefix)
        cls, triple, certain = states(r, getattr(BTrees, prefix + "BTree"), prefix, plain)
    meta = r.choice([cls, cls, (cls, None)])
    dump = Python2(r.choice([1, 2])).dump if plain else dump3
    return [dump(meta, state) for state in triple], certain, "C"


# Records.

def dump3(meta, state):
    out = io.BytesIO()
    pickler = PersistentPickler(ConflictResolution.persistent_id, out, 3)
    pickler.dump(meta)
    pickler.dump(state)
    return out.getvalue()


class Python2:
    """Writes what Python 2 writes: str in opcodes of its own, large numbers as decimals."""

    def __init__(self, protocol):
        self.protocol = protocol

    def dump(self, meta, state):
        self.memo = {}
        head = b"\x80\x02" if self.protocol == 2 else b""
        return head + self.one(meta) + b"." + head + self.one(state) + b"."

    def put(self, obj, text):
        index = len(self.memo)
        self.memo[id(obj)] = index, obj
        return text + (b"q%c" % index if index < 256 else b"r" + struct.pack("<I", index))

    def one(self, obj):
        if id(obj) in self.memo:
            index = self.memo[id(obj)][0]
            return b"h%c" % index if index < 256 else b"j" + struct.pack("<I", index)
        if obj is None:
            return b"N"
        if isinstance(obj, bool):
            return ([b"\x89", b"\x88"] if self.protocol == 2 else [b"I00\n", b"I01\n"])[obj]
        if isinstance(obj, int):
            if -2**31 <= obj < 2**31:
                return b"J" + struct.pack("<i", obj)
            if -2**63 <= obj < 2**63:
                return b"I%d\n" % obj
            return b"L%dL\n" % obj
        if isinstance(obj, float):
            return b"G" + struct.pack(">d", obj)
        if isinstance(obj, str):
            text = obj.encode("ascii")
            return self.put(obj, b"U%c" % len(text) + text if len(text) < 256 else b"T" + struct.pack("<I", len(text)) + text)
        if isinstance(obj, tuple):
            if not obj:
                return b")"
            return self.put(obj, b"(" + b"".join(map(self.one, obj)) + b"t")
        if isinstance(obj, list):
            return self.put(obj, b"]") + (b"(" + b"".join(map(self.one, obj)) + b"e" if obj else b"")
        if isinstance(obj, dict):
            return self.put(obj, b"}") + b"".join(self.one(k) + self.one(v) + b"s" for k, v in obj.items())
        if isinstance(obj, ConflictResolution.PersistentReference):
            return self.one(obj.data) + b"Q"
        if isinstance(obj, type):
            return self.put(obj, ("c%s\n%s\n" % (obj.__module__, obj.__name__)).encode())
        if isinstance(obj, Global):
            return self.put(obj, ("c%s\n%s\n" % obj.args).encode())
        raise TypeError(type(obj))


# What Python makes of it.

class Reasons(logging.Handler):
    """ZODB tells the log alone why it does not resolve a conflict."""

    def emit(self, record):
        self.why = record.args[2] if len(record.args) > 2 else "error"


class Storage:
    _crs_transform_record_data = _crs_untransform_record_data = staticmethod(lambda data: data)

    def __init__(self, old, committed):
        self.loadSerial = lambda oid, serial: {b"old": old, b"committed": committed}[serial]


def resolve(reasons, old, committed, new):
    """Returns the merged record, or None and BTrees' reason if it has one."""
    reasons.why = None
    try:
        return ConflictResolution.tryToResolveConflict(Storage(old, committed), p64(1), b"committed", b"old", new), None
    except ConflictError:
        return None, reasons.why and reasons.why.partition(": ")[2]  # behind the positions


def resolve_pure(*records: bytes) -> tuple:
    """Is like resolve, with the pure-Python class, and a strict comparison of values."""
    def each(state: typing.Any, f: typing.Callable) -> object:
        """Applies f to the values of a bucket, or of a tree that has only one."""
        if state is None or cls.__name__.endswith("Set") or cls.__name__.endswith("Tree") and len(state) > 1:
            return state
        bucket = state[0][0] if cls.__name__.endswith("Tree") else state
        bucket = (tuple(f(v) if i % 2 else v for i, v in enumerate(bucket[0])), *bucket[1:])
        return ((bucket,),) if cls.__name__.endswith("Tree") else bucket

    factory = ConflictResolution.PersistentReferenceFactory()
    loaded = [unpickle(record, factory) for record in records]
    meta = loaded[2][0]
    cls = meta[0] if isinstance(meta, tuple) else meta
    pure = getattr(sys.modules[cls.__module__], cls.__name__ + "Py")
    try:
        state = pure()._p_resolveConflict(*(each(state, Exact) for _, state in loaded))
    except BTreesConflictError as e:
        return None, BTreesConflictError.msgs[e.reason]
    except (TypeError, ValueError) as e:
        return None, str(e)
    return dump3(meta, each(state, lambda v: v.value)), None


def canonical(value, lists):
    """Returns something that is equal only for equal values of the same types, shared alike."""
    if isinstance(value, ConflictResolution.PersistentReference):
        return "ref", canonical(value.data, lists)
    if isinstance(value, (list, dict, set, Thing, collections.deque)) and lists is not None:
        if id(value) in lists:
            return "again", lists[id(value)]
        lists[id(value)] = len(lists)
    if isinstance(value, Thing):
        return "Thing", canonical(dict(vars(value)), None)
    if isinstance(value, (set, frozenset)):
        return type(value).__name__, sorted(repr(canonical(v, None)) for v in value)
    if isinstance(value, dict):
        return type(value).__name__, [(canonical(k, None), canonical(value[k], lists)) for k in value]
    if isinstance(value, (list, tuple, collections.deque)):
        return type(value).__name__, tuple(canonical(v, lists) for v in value)
    if isinstance(value, type):
        return "tuple", (("str", repr(value.__module__)), ("str", repr(value.__name__)))
    return type(value).__name__, repr(value)


def unpickle(record: bytes, factory: ConflictResolution.PersistentReferenceFactory) -> tuple:
    file = io.BytesIO(record)
    unpickler = PersistentUnpickler(ConflictResolution.find_global, factory.persistent_load, file)
    meta, state = unpickler.load(), unpickler.load()
    assert not file.read(), "something follows the record"
    return meta, state


def load(record):
    """Ignores which values are shared, which Python does not preserve."""
    meta, state = unpickle(record, ConflictResolution.PersistentReferenceFactory())
    return canonical(meta, {}), canonical(state, None), state


def entries(record: bytes) -> dict:
    """Returns the items of a bucket without a neighbour, or of a tree that has only one, by their keys."""
    cls, state = unpickle(record, ConflictResolution.PersistentReferenceFactory())
    items = () if state is None else state[0][0][0] if cls.__name__.endswith("Tree") else state[0]
    return {k: (k, v) for k, v in zip(items[::2], items[1::2])}


def lost_change(records: list, merged: bytes, sharing: bool) -> typing.Optional[str]:
    """Describes a change of either transaction that the merged record lacks."""
    def strict(state: dict, *keys: object) -> object:
        return canonical(tuple(state.get(k) for k in keys), {})

    old, result = entries(records[0]), entries(merged)
    for side in map(entries, records[1:]):
        changed = [k for k in {*old, *side} if strict(side, k) != strict(old, k)]
        for k in changed:
            if strict(result, k) != strict(side, k):
                return "the change of key %r is lost" % (k,)
        for k, other in ((k, other) for k in changed for other in side if sharing):
            if strict(result, other) == strict(side, other) and strict(result, k, other) != strict(side, k, other):
                return "keys %r and %r share their values differently" % (k, other)
    return None


def judge_client(reasons: Reasons, records: list, final: bool) -> tuple:
    """Is like judge, for the merge that a client would make after a refusal."""
    merged, _ = resolve(reasons, *records)
    if merged is None:
        return "client refused", None
    lost = lost_change(records, merged, sharing=False)
    if final:
        return "client would lose" if lost else "client not asked", None
    return "client merged", lost and "in a client, " + lost


def judge(merged, reason, certain, word, rest, same_keys=True):
    """Returns the name of the outcome, and what is wrong with it, if anything."""
    if word == "ok":
        if merged is None:
            return "merged", "Python finds a conflict, reason %s" % reason
        ours, theirs = load(bytes.fromhex(rest)), load(merged)
        if ours[:2] != theirs[:2] and same_keys:
            return "merged", "Python makes %r, not %r" % (theirs[2], ours[2])
        return "merged", None
    if merged is not None:
        return "more careful", "Python merges" if certain else None
    if word == "conflict" and certain and BTreesConflictError.msgs[int(rest)] != reason:
        return "conflict", "Python's reason is %s" % reason
    return "conflict" if word == "conflict" else "refused by both", None


def main():
    first, count = map(int, sys.argv[1:])
    logger = logging.getLogger("ZODB.ConflictResolution")
    reasons = Reasons()
    logger.addHandler(reasons)
    logger.setLevel(logging.DEBUG)
    logger.propagate = False
    outcomes = collections.Counter()
    for seed in range(first, first + count):
        records, certain, oracle = case(seed)
        print(*(r.hex() for r in records), flush=True)
        word, _, rest = sys.stdin.readline().strip().partition(" ")
        final, word = word.startswith("final-"), word.removeprefix("final-")
        if oracle == "C":
            name, wrong = judge(*resolve(reasons, *records), certain, word, rest)
        if oracle != "C" or wrong and name != "more careful":  # the C code may have failed to order two values
            # Python drops the change of a key to an equal one, so lost_change alone judges those results.
            same_keys = oracle == "C" or not any(isinstance(k, (bool, float)) for record in records for k in entries(record))
            name, wrong = judge(*resolve_pure(*records), certain, word, rest, same_keys)
            name = "%s %s" % ("exact" if oracle == "exact" else "pure", name)
        if oracle != "C" and not wrong:
            if word == "ok":
                wrong = lost_change(records, bytes.fromhex(rest), sharing=True)
            else:
                client, wrong = judge_client(reasons, records, final)
                outcomes[client] += 1
        outcomes[name] += 1
        if wrong:
            print("! RAIDSTORAGE_FIRST=%d: %s, but %s %s; records %r" % (seed, wrong, word, rest, records), flush=True)
    print("=", " ".join("%s:%d" % (k.replace(" ", "_"), n) for k, n in sorted(outcomes.items())), flush=True)


main()
