"""An application of the site: it commits, and finds again what was committed.

    client.py commit ADDRESS TEXT     commits TEXT
    client.py find ADDRESS TEXT...    fails if one of them is not there
    client.py miss ADDRESS TEXT...    fails if one of them is there
    client.py last ADDRESS            prints the last tid

ADDRESS is HOST:PORT.
"""

import sys

from ZEO import DB


def main(verb, address, *texts):
    host, port = address.rsplit(":", 1)
    db = DB((host, int(port)), wait_timeout=30)
    with db.transaction() as connection:
        root = connection.root()
        if verb == "commit":
            for text in texts:
                root[text] = True
        wrong = [text for text in texts if (text in root) == (verb == "miss")]
        keys = sorted(root)
    last = db.lastTransaction().hex()
    db.close()
    if wrong:
        sys.exit(f"{address}: cannot {verb} {wrong} in {keys}")
    print(last if verb == "last" else f"{address}: {verb} {' '.join(texts)}")


main(*sys.argv[1:])
