"""Print each key that ZEO's schema knows, as one line "section key value" with a value
that its datatype takes."""
import os

import ZConfig
import ZEO

schema = ZConfig.loadSchema(os.path.join(os.path.dirname(ZEO.__file__), "schema.xml"))
values = ["1", "on", "localhost:1", "get", "ascii", "user", "a.b", "1,2", "classic", "http://localhost/", "/"]

for name in sorted(schema.gettypenames()):
    section = schema.gettype(name)
    if section.isabstract() or name.startswith("zconfig.") or name in ("zodb", "environment"):
        continue
    for key, info in section:
        if info.issection() or key == "+" or key is None:
            continue
        for value in values:
            try:
                info.datatype(value)
            except Exception:
                continue
            print(name, key, value)
            break
        else:
            raise SystemExit("no value for %s of %s" % (key, name))
