"""The command line of zeoraid-undelete."""

from __future__ import annotations

import argparse
import heapq
import json
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any, NoReturn

from ._start import previewing, release_held, start_zope
from ._text import (
    AlreadyBack,
    Refused,
    clock_warning,
    format_time,
    one_line,
    parse_id,
    parse_time,
    plural,
    printable,
)

if TYPE_CHECKING:
    from ._history import Database, Deletion

NAME = "zeoraid-undelete"
LISTED, SEARCHED = 20, 50_000  # the deletions and the records after which a list without -since ends
ABOUT = """Without PATH, -tid or -oid, lists recent deletions in a Zope or Plone site, newest first.
Otherwise brings the newest deletion of each PATH back, while the site runs. Without -yes, it is a dry run."""
REPEAT = "repeat the command; it completes what it has begun"
STATUS = "Exit status: 0 success, 1 success except for what is listed, 3 an item was refused or has failed."


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise Refused(message, f"see {NAME} -h")


class Once(argparse.Action):
    """Refuses a second value, which would silently replace the first."""

    def __call__(self, parser: argparse.ArgumentParser, namespace: Any, values: Any, option_string: str | None = None) -> None:
        if getattr(namespace, self.dest) not in (None, values):
            parser.error(f"{option_string} cannot be repeated")
        setattr(namespace, self.dest, values)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    def time(text: str) -> bytes:
        return parse_time(text, datetime.now())

    parser = Parser(prog=NAME, description=ABOUT, epilog=STATUS, allow_abbrev=False)

    def flag(name: str, metavar: str | None, text: str, **more: Any) -> None:
        more.update({"metavar": metavar} if metavar else {"action": "store_true"})
        parser.add_argument(f"-{name}", f"--{name}", help=text, **more)

    parser.add_argument("paths", nargs="*", metavar="PATH", help="a path such as /Plone/news, or the address that a browser shows")
    flag("config", "FILE", "start Zope with this zope.conf; not needed under zconsole or bin/instance")
    flag("yes", None, "commit; without this flag nothing is changed")
    flag("as", "NAME", "bring the item back under another name", dest="name")
    flag("tid", "TID", "select the deletions of this transaction", type=parse_id, action=Once)
    flag("oid", "OID", "select the deletion of this object", type=parse_id, action=Once)
    flag("since", "TIME", 'list all deletions from this time on, such as 10:42 or "2 days ago"', type=time)
    flag("until", "TIME", "list the deletions up to this time", type=time)
    flag("json", None, "list one JSON object per line")
    flag("source", "SOURCE", "read the past from this archive or Data.fs, as is necessary after a pack", action=Once)
    flag("blob-dir", "DIR", "the blobs of a Data.fs")
    flag("key-file", "FILE", "the key of an archive")
    flag("run", "RUN", "the history in an archive that several servers wrote to")
    flag("scratch-dir", "DIR", "space for the blobs, and for the database if SOURCE is an archive (default $TMPDIR)")
    flag("allow-missing-blobs", None, "substitute empty files for lost blobs, instead of failing")
    flag("allow-withdrawn-access", None, "bring an item back although access to it was withdrawn; removed users lose their roles")
    options = parser.parse_intermixed_args(arguments)
    for name in ("config", "source", "blob-dir", "key-file", "run", "scratch-dir"):
        if getattr(options, name.replace("-", "_")) == "":  # as from an unset shell variable
            parser.error(f"-{name} is empty; give it a value, or omit it")
    options.selects = bool(options.paths or options.tid or options.oid)
    if not options.selects and (options.yes or options.name is not None):
        parser.error("-yes and -as need a PATH, -tid or -oid")
    if options.selects and (options.json or options.until or (options.since and not options.source)):
        parser.error("-since, -until and -json apply to the list; select an earlier deletion with -tid")
    if not options.source and (options.blob_dir or options.key_file or options.run):
        parser.error("-blob-dir, -key-file and -run need -source")
    return options


def own_arguments(argv: list[str]) -> list[str]:
    """Return the arguments without those of a program that runs this one as a script."""
    if argv[1:2] == ["run"] and "Zope2" in sys.modules:  # zconsole run CONFIG SCRIPT
        return argv[4:]
    if "-c" in argv[:2] and "Zope2" in sys.modules:  # bin/instance run: [INTERPRETER] -c SCRIPT
        return argv[argv.index("-c") + 2 :]
    return argv[1:]


def say(text: str, file: Any = None) -> None:
    print(printable(text), file=file or sys.stdout, flush=True)


def show(deletion: Deletion, as_json: bool = False) -> None:
    time, path = format_time(deletion.tid), "/".join(deletion.path)
    back = deletion.database.now().holds(deletion.path, deletion.oid)
    if as_json:
        entry = {"type": "deletion", "tid": deletion.tid.hex(), "oid": deletion.oid.hex()}
        entry["time"] = time.replace(" ", "T", 1).replace(" ", "")
        more = {"user": deletion.user, "path": path, "title": deletion.title, "items": deletion.items, "back": back}
        print(json.dumps({**entry, **more}), flush=True)
        return
    size = plural(deletion.items, "item")
    say(f'{deletion.tid.hex()}  {time}  {deletion.user or "-":12} {size:>11}  {path}  "{deletion.title}"{"  (back)" * back}')


def list_deletions(sources: list[Database], options: argparse.Namespace) -> int:
    from ._history import Search
    from ._journal import Journal

    for job in (job for database in sources for job in Journal(database).jobs()):
        flags = f"-tid {job.deletion.tid.hex()} -oid {job.deletion.oid.hex()} -yes"
        say(f"{NAME}: the return of {'/'.join(job.path)} is incomplete; {flags} completes it", sys.stderr)
    newest = max((database.past.storage.lastTransaction() for database in sources), default=bytes(8))
    if warning := clock_warning([options.since, options.until], newest, datetime.now()):
        say(f"{NAME}: warning: {warning}", sys.stderr)
    budget = float("inf") if options.since else SEARCHED
    searches = [Search(database, options.since or bytes(8), options.until, budget) for database in sources]
    count, last, stopped = 0, None, None
    for deletion in heapq.merge(*searches, key=lambda deletion: deletion.tid, reverse=True):
        if count >= LISTED and not options.since and deletion.tid != last:
            stopped = last
            break
        show(deletion, options.json)
        count, last = count + 1, deletion.tid
    if not count:
        say(f"{NAME}: found no deletion", sys.stderr)
    if stopped := stopped or max((search.stopped for search in searches if search.stopped), default=None):
        say(f"{NAME}: searched back to {format_time(stopped)}; -since TIME searches further", sys.stderr)
    elif any(search.packed for search in searches) and not options.source:
        say(f"{NAME}: a pack has removed the earlier history; -source ARCHIVE searches that", sys.stderr)
    return 0


def bring_back(app: Any, sources: list[Database], options: argparse.Namespace) -> int:
    from ._lookup import selected
    from ._run import Run

    chosen = selected(sources, options.paths, options.tid, options.oid)
    if options.name is not None and len(chosen) > 1:
        raise Refused(f"-as needs one deletion, but {len(chosen)} are selected", "give one PATH")
    run = Run(app, options.yes, options.allow_missing_blobs, lambda line: say(line, sys.stderr), options.allow_withdrawn_access)
    status, back = 0, 0
    needed = "-yes"
    for deletion in chosen:
        show(deletion)
        try:
            job = run.restore(deletion, options.name)
        except AlreadyBack as refusal:  # an interrupted command may have come this far
            back += 1
            complain(refusal)
            continue
        except Refused as refusal:
            status = complain(refusal)
            continue
        say(f"{plural(job.items, 'item')} {'returned' if options.yes else 'would return'} to {'/'.join(job.path)}")
        for loss in job.losses:
            say(f"  not as it was: {loss}")
        for warning in (*job.withdrawn, *job.warnings):
            say(f"  warning: {warning}")
        status = max(status, int(bool(job.losses or job.withdrawn)))
        if job.withdrawn and not options.allow_withdrawn_access:
            needed = "-yes and -allow-withdrawn-access"
        for error in job.errors:
            say(f"  incomplete: {error}")
        if job.errors:
            status = complain(Refused(f"the return of {'/'.join(job.path)} is incomplete", "remove the cause, and repeat the command"))
    status = 3 if back == len(chosen) else status
    if not options.yes and status != 3:
        say(f"dry run: nothing was changed; add {needed} to commit")
    return status


def complain(refusal: Refused) -> int:
    say(f"{NAME}: {refusal}", sys.stderr)
    if refusal.hint:
        say(f"hint: {refusal.hint}", sys.stderr)
    return 3


@contextmanager
def storage_errors() -> Iterator[None]:
    """Report the errors that come from the configuration or the server without a traceback."""
    from ZODB.POSException import ReadOnlyError

    from ._tree import optional

    disconnected = optional("ZEO.Exceptions", "ClientDisconnected") or ()
    try:
        yield
    except ReadOnlyError:
        hint = "give the zope.conf of an instance that can write, and check that the server accepts commits"
        raise Refused("cannot commit: the database is read-only", hint) from None
    except disconnected as error:
        raise Refused(f"lost the connection to the server: {one_line(error)}", "repeat the command") from None


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status. It starts Zope, unless that has been done."""
    try:
        options = parse(own_arguments(sys.argv) if arguments is None else arguments)
        app = start_zope(options.config, options.yes, options.scratch_dir)
        import transaction

        from ._history import databases
        from ._source import open_source

        with ExitStack() as stack:
            stack.callback(app._p_jar.close)
            stack.callback(transaction.abort)
            stack.callback(release_held, app.REQUEST)
            stack.enter_context(storage_errors())
            for db in () if options.yes else app._p_jar.db().databases.values():
                stack.enter_context(previewing(db))
            sources = databases(app)
            if options.source:
                sources = [stack.enter_context(open_source(options, sources))]
            return bring_back(app, sources, options) if options.selects else list_deletions(sources, options)
    except Refused as refusal:
        return complain(refusal)
    except BrokenPipeError:
        return 3
    except KeyboardInterrupt:
        return complain(Refused("interrupted", REPEAT))
    except Exception:  # noqa: BLE001  # Python's own exit status would mean success here
        traceback.print_exc()
        return complain(Refused("failed", REPEAT))
