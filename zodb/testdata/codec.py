"""Reads lines with a record in hexadecimal and its JSON, and fails unless zodb-json-codec agrees."""
import base64
import datetime
import json
import sys

from zodb_json_codec import decode_zodb_record_for_pg_json


def documented(theirs):
    """Apply the differences that AppendJSON documents, and undo the codec's marker for PostgreSQL."""
    match theirs:
        case {"@ns": encoded}:
            return base64.b64decode(encoded).decode()
        case {"@ref": {"@b": oid}}:
            return {"@ref": base64.b64decode(oid).hex()}
        case {"@cls": ["DateTime.DateTime", "DateTime"], "@s": {"@t": [micros, naive, zone]}}:
            time = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC) + datetime.timedelta(microseconds=micros)
            return {"@dt": time.isoformat(), "@tz": {"name": zone} | ({"naive": True} if naive else {})}
    return theirs


def differences(ours, theirs):
    if type(ours) is type(theirs) is dict and ours.keys() == theirs.keys():
        for key in ours:
            yield from differences(ours[key], theirs[key])
    elif type(ours) is type(theirs) is list and len(ours) == len(theirs):
        for pair in zip(ours, theirs):
            yield from differences(*pair)
    elif repr(ours) != repr(theirs):
        yield f"ours {ours!r:.300}, theirs {theirs!r:.300}"


found, count = [], 0
for line in sys.stdin.buffer:
    record, ours = line.decode().split("\t")
    # Unlike decode_zodb_record, this function keeps the items of list-like and dict-like instances.
    module, name, state, _ = decode_zodb_record_for_pg_json(bytes.fromhex(record))
    found += differences(json.loads(ours), {"@cls": [module, name], "@s": json.loads(state, object_hook=documented)})
    count += 1
if found:
    sys.exit("\n".join([f"{len(found)} differences", *found[:10]]))
print(count)
