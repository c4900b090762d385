"""Tests zeoraid show and examples/search, which must be on the PATH. They are here to share the Plone site."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from fixtures import DIR, Case, add, last_tid, pack, rest, script

SERVER, INDEX, LOG = str(DIR / "zeo.sock"), DIR / "index.json", DIR / "search.log"


def lines(*command: str) -> list[str]:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=60, check=True).stdout.splitlines()


def show(*arguments: str) -> list[Any]:
    return [json.loads(line) for line in lines("zeoraid", "show", SERVER, *arguments)]


def html(text: str) -> dict[str, str]:
    return {"content-type": "text/html", "data": f"<p>{text}</p>"}


def move(path: str, folder: str) -> None:
    rest("POST", f"{folder}/@move", {"source": path.removeprefix("/Plone")})


@contextmanager
def indexer() -> Iterator[None]:
    with LOG.open("w") as log, subprocess.Popen(["search", "-server", SERVER, "-index", INDEX], stderr=log) as process:
        try:
            yield
        finally:
            process.kill()


class Reading(Case):
    def test_show_names_who_changed_a_moved_page(self) -> None:
        page = f"{self.top}/hours"
        add(self.news, "Folder")
        add(page, text=html("9 to 5"))
        rest("PATCH", page, {"title": "Winter hours"}, "editor")
        rest("PATCH", page, {"text": html("10 to 4")}, "editor")
        move(page, self.news)

        def history(path: str) -> list[Any]:
            return [(c["user"].split()[-1], c.get("old"), c["new"]) for c in show(f"{self.news}/hours/{path}", "-history")]

        self.assertEqual(history("title"), [("editor", "Hours", "Winter hours"), ("admin", None, "Hours")])
        old, new = "<p>9 to 5</p>", "<p>10 to 4</p>"
        self.assertEqual(history("text/_raw_holder/value"), [("editor", old, new), ("admin", None, old)])
        [tool] = show("/Plone/portal_catalog/_catalog/indexes/Title")
        printed = lines("zeoraid", "usage", SERVER, "-oid", tool["oid"])[0].split()[-1]
        self.assertEqual(show(printed), [tool])
        [holder] = show(f"{self.news}/hours/text/_raw_holder")
        self.assertIn("/news/_tree/hours/text", lines("zeoraid", "usage", SERVER, "-oid", holder["oid"])[0])
        self.assertIn(page, [change.get("path") for change in show("-changes", holder["tid"])])
        self.assertTrue(show("/Plone/portal_catalog/_catalog/indexes/Type/_index/Page"))

    def check_index(self, word: str, *found: str) -> None:
        """Compare the index with the catalog once it has caught up, and search it."""
        deadline = time.monotonic() + 60
        while not INDEX.exists() or (index := json.loads(INDEX.read_text()))["TID"] != int(last_tid(), 16):
            self.assertLess(time.monotonic(), deadline, LOG.read_text())
            time.sleep(0.02)
        with script() as app:
            titles = {brain.getPath(): brain.Title for brain in app.Plone.portal_catalog.unrestrictedSearchResults(path=self.top)}
        self.assertEqual({path: page["Title"] for path, page in index["Pages"].items() if path.startswith(self.top)}, titles)
        self.assertNotIn("/Plone/portal_catalog", index["Pages"])
        self.assertEqual(lines("search", "-index", str(INDEX), word), [f'"{path}" "{titles[path]}"' for path in found])

    def test_search_stays_current(self) -> None:
        page, old = f"{self.news}/page", f"{self.top}/old"
        add(self.news, "Folder")
        add(page, text=html("Z&uuml;<b>rich</b>"))
        with indexer():
            self.check_index("zürich", page)
            rest("PATCH", page, {"title": "Offices", "text": html("Geneva")})
            self.check_index("zürich")
            with script() as app:  # leaves the page's own record unchanged
                app.unrestrictedTraverse(page).text._raw_holder.value = "Lugano"
            self.check_index("lugano", page)
            add(old, "Folder")
            move(self.news, old)
            self.check_index("lugano", f"{old}/news/page")
        saved = last_tid()
        rest("PATCH", f"{old}/news/page", {"id": "offices"})
        with indexer():
            self.check_index("lugano", f"{old}/news/offices")
            self.assertIn(f"as of transaction {saved}", LOG.read_text())
            rest("DELETE", f"{old}/news")
            self.check_index("lugano")
        add(f"{old}/late", text=html("Lugano"))
        pack()
        with indexer():
            self.check_index("lugano", f"{old}/late")
            self.assertIn("rebuilding", LOG.read_text())
            rest("DELETE", self.top)  # the site's items fill several buckets
            self.check_index("lugano")
