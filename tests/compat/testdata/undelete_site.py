"""Uses zeoraid-undelete as an operator does. The arguments are a mode and the site's directory.

make       creates a site whose folders /news and /events were deleted and packed away, and brings back /news
use        works on that site, and prints one promise per line
interrupt  creates a site that was packed after the first transaction of the return of the large folder /large
complete   works on that site, like use
"""

import contextlib
import io
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import transaction
import Zope2
from OFS.Folder import Folder
from persistent.mapping import PersistentMapping
from zeoraid.undelete import Refused, main, undelete
from Zope2.Startup.run import make_wsgi_app

CONFIG = """\
instancehome {0}
clienthome {0}
<zodb_db main>
  mount-point /
  <filestorage>
    path {0}/Data.fs
  </filestorage>
</zodb_db>
"""
SOURCE = "-source Data.fs.old"
LARGE = 150  # too many items for one transaction


@contextlib.contextmanager
def edit() -> Iterator[Any]:
    """Yield Zope's root object, and commit."""
    app = Zope2.app()
    transaction.begin().setUser("editor", "")
    yield app
    transaction.commit()
    app._p_jar.close()


def add_folder(parent: Any, name: str) -> None:
    folder = Folder(name)
    folder.title = name.title()
    parent._setObject(name, folder)


def delete(*names: str) -> None:
    with edit() as app:
        for name in names:
            app._delObject(name)


def run(arguments: str, **values: str) -> str:
    """Run the command, print its exit status, and return its output."""
    with contextlib.redirect_stdout(io.StringIO()) as output:
        status = main(["-config", "zope.conf", *arguments.format(**values).split()])
    print(f"zeoraid-undelete {arguments}: exit status {status}")
    return output.getvalue()


def newest(arguments: str) -> dict[str, Any]:
    """Print and return the newest deletion."""
    entry: dict[str, Any] = json.loads(run(arguments).splitlines()[0])
    for key, value in entry.items():
        shown = "".join("x" if c in "0123456789abcdef" else c for c in value) if key in ("tid", "oid", "time") else value
        print(f"zeoraid-undelete {arguments}: {key} = {shown!r}")
    return entry


def report(event: str, name: str) -> None:
    with edit() as app:
        print(f"after {event}, /{name} holds {list(app[name]) if name in app else None}")


def make() -> None:
    with edit() as app:
        add_folder(app, "news")
        add_folder(app.news, "first")
        add_folder(app, "events")
        app.news.shared = app.events.shared = PersistentMapping()
    delete("news", "events")
    Zope2.DB.pack()
    assert "2 items returned" in run(f"/news {SOURCE} -yes")


def use() -> None:
    run(f"-since 2020-01-01 -until 2100-01-01 {SOURCE}")
    for refused in f"/news {SOURCE} -yes", "/absent", "-yes", "-no-such-flag":
        run(refused)

    # Once no live folder has the shared object, only the release's transaction shows that its oid was not reused.
    delete("news")
    news = newest("-json")
    run(f"/events {SOURCE}")
    report("a dry run", "events")
    run(f"/events {SOURCE} -yes")
    report("-yes", "events")

    run("-tid {TID} -yes", TID=news["tid"])
    report("-tid", "news")
    with edit() as app:
        print("the folders share their object again:", app.news.shared is app.events.shared)
    last = Zope2.DB.undoLog(0, 1)[0]
    print(f"its transaction has the user {last['user_name']!r} and the description {last['description']!r}".replace(news["tid"], "TID"))

    delete("news")
    run("--oid {OID} --as older --yes", OID=news["oid"])
    report("-as", "older")

    delete("older", "events")
    with edit() as app:
        print("undelete(app, oid=OID, name='news') returns", undelete(app, oid=news["oid"], name="news"))
        print("undelete(app, '/events') returns", undelete(app, "/events"))
        try:
            undelete(app, "/absent")
        except Refused as refusal:
            print("undelete(app, '/absent') raises Refused, with a hint of type", type(refusal.hint).__name__)
    report("undelete", "news")
    report("undelete", "events")


def interrupt() -> None:
    with edit() as app:
        add_folder(app, "large")
        for number in range(LARGE):
            add_folder(app.large, f"item{number}")
    delete("large")
    commit = transaction.commit

    def commit_and_stop() -> None:
        commit()
        raise KeyboardInterrupt

    with mock.patch("transaction.commit", commit_and_stop):
        run("/large -yes")
    Zope2.DB.pack()  # from now on, only the stored job leads to the folder
    with edit() as app:
        assert "large" not in app


def complete() -> None:
    run("/large -yes")
    with edit() as app:
        print("/large holds all its items:", "large" in app and app.large.objectIds() == [f"item{number}" for number in range(LARGE)])
        print("the root mapping has the keys", sorted(app._p_jar.root()))


if __name__ == "__main__":
    mode, directory = sys.argv[1:]
    os.chdir(directory)
    Path("zope.conf").write_text(CONFIG.format(directory))
    make_wsgi_app({}, "zope.conf")
    {"make": make, "use": use, "interrupt": interrupt, "complete": complete}[mode]()
