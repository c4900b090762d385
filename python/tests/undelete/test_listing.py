"""Tests the list of deletions, and the arguments."""

from __future__ import annotations

import io
import re
from contextlib import redirect_stderr
from datetime import UTC, datetime, timedelta
from unittest import mock

from fixtures import (
    DIR,
    Case,
    add,
    last_tid,
    request,
    rest,
    script,
)
from persistent.timestamp import TimeStamp
from zeoraid.undelete import Refused, main, undelete
from zeoraid.undelete._text import clock_warning, parse_time, tid_at


class Listing(Case):
    def test_every_way_to_delete_and_no_move(self) -> None:
        for name in "classic", "zmi", "rest", "script", "moved", "renamed":
            add(f"{self.top}/{name}")
        add(self.news, "Folder", title="Line\u202e\x1b[2J می\u200cشود")
        rest("POST", f"{self.news}/@move", {"source": f"{self.top}/moved"})
        rest("PATCH", f"{self.top}/renamed", {"id": "other"})
        page = request("GET", f"{self.top}/classic/delete_confirmation", "editor", "text/html").text
        token = re.findall(r'name="_authenticator" value="(\w+)"', page)[0]
        for view, form in {
            "classic/delete_confirmation": {"form.buttons.Delete": "Delete"},
            "manage_delObjects": {"ids:list": "zmi"},
        }.items():
            request("POST", f"{self.top}/{view}", "editor", "text/html", POST={**form, "_authenticator": token})
        rest("DELETE", f"{self.top}/rest")
        with script() as app:
            app.unrestrictedTraverse(self.top)._delObject("script", suppress_events=True)
        rest("DELETE", self.news)
        self.assertEqual(
            [(entry["user"], entry["path"].rpartition("/")[2], entry["items"]) for entry in self.listed()],
            [("admin", "news", 2), ("", "script", 1), ("admin", "rest", 1), ("editor", "zmi", 1), ("editor", "classic", 1)],
        )
        self.assertIn('"Line\\u202e\\x1b[2J می\u200cشود"', self.expect(0, ".", "-since", self.start))
        self.refused("found no deletion", f"{self.top}/renamed")
        self.expect(0, "1 item returned", f"{self.top}/script", "-yes")
        self.assertEqual([entry["path"] for entry in self.listed() if entry["back"]], [f"{self.top}/script"])

    def test_list_ends_but_a_path_is_still_found(self) -> None:
        add(self.news)
        rest("DELETE", self.news)
        for count in range(150):
            with script() as app:
                app.counter = count
        with mock.patch("zeoraid.undelete._command.SEARCHED", 100):
            self.assertNotIn(self.news, self.expect(0, "searched back to .*-since"))
            self.expect(0, self.news, "-since", self.start)
            self.expect(0, "would return", self.news)

    def test_large_folder(self) -> None:
        from OFS.Folder import Folder
        from Products.BTreeFolder2.BTreeFolder2 import BTreeFolder2

        names = [f"{n:03}" for n in range(100)]
        with script() as app:
            app._setObject("large", BTreeFolder2("large"))
        for name in names:  # buckets split
            with script() as app:
                app.large._setObject(name, Folder(name))
        for name in names:  # and become empty
            with script() as app:
                app.large._delObject(name)
        self.assertEqual([entry["path"] for entry in self.listed()], [f"/large/{name}" for name in reversed(names)])
        self.assertEqual(self.expect(0, "searched back to").count("/large/"), 20)
        self.expect(0, "1 item returned", "/large/000", "-yes")

    def test_wrong_arguments(self) -> None:
        self.refused("need a PATH")
        self.refused("found no deletion in transaction", "-tid", last_tid())
        self.refused("found no deletion in transaction", "-tid", "7000000000000000")
        self.refused("not an id", "-oid", "x")
        self.refused("-oid cannot be repeated", "-oid", "1", "-oid", "2")
        for flag in ("-config", "-source", "-blob-dir", "-key-file", "-run", "-scratch-dir"):
            self.refused(f"{flag} is empty", self.news, flag, "")
        self.refused("found no deletion of /", "/")
        self.refused("not a database file", self.news, "-source", str(DIR / "zope.conf"))
        self.expect(3, "is not a time", "-since", "soon")
        with script() as app, self.assertRaises(Refused):
            undelete(app, self.news)

    def test_class_name_after_bytes_that_look_like_one(self) -> None:
        from zeoraid.undelete._history import mentions_items

        self.assertTrue(mentions_items(b"\x00cqccOFS.Folder\nFolder\nq"))
        self.assertFalse(mentions_items(b"cBTrees.IIBTree\nIITreeSet\n"))

    def test_arguments_under_bin_instance(self) -> None:
        with mock.patch("sys.argv", ["bin/interpreter", "-c", "bin/zeoraid-undelete", "/nothing"]):
            out = io.StringIO()
            with redirect_stderr(out):
                self.assertEqual(main(), 3)
        self.assertIn("found no deletion of /nothing", out.getvalue())

    def test_times(self) -> None:
        now = datetime(2026, 3, 31, 12, 0)
        for text, expected in {
            "10:42": now.replace(hour=10, minute=42),
            "yesterday 17:30": now - timedelta(hours=18.5),
            "2026-03-31": now.replace(hour=0),
            "2026-03-31 10:42:00 +02:00": datetime(2026, 3, 31, 8, 42, tzinfo=UTC),
            "2026-03-31T10:42:00Z": datetime(2026, 3, 31, 10, 42, tzinfo=UTC),
            "2 hours ago": now - timedelta(hours=2),
            "1h30m": now - timedelta(minutes=90),
        }.items():
            self.assertEqual(parse_time(text, now), tid_at(expected.timestamp()), text)
        self.assertEqual(tid_at(1774953720), TimeStamp(2026, 3, 31, 10, 42, 0).raw())

    def test_a_time_gets_a_warning_while_transactions_are_dated_in_the_future(self) -> None:
        now = datetime.now()
        past, soon, ahead = (tid_at(now.timestamp() + seconds) for seconds in (-60, 15, 365 * 86400))
        self.assertIn("dated in the future", clock_warning([None, past], ahead, now))
        self.assertEqual(clock_warning([None, ahead], ahead, now), "")
        self.assertEqual(clock_warning([None, past], soon, now), "")
