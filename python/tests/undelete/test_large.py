"""Tests returns that take several transactions, with editors and interruptions between them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any
from unittest import mock

import transaction
import Zope2
from fixtures import (
    Case,
    add,
    command,
    last_tid,
    link,
    pack,
    register,
    request,
    rest,
    roles_of,
    script,
    share,
    state,
)
from zeoraid.undelete._indexing import Indexer
from zeoraid.undelete._pace import Pace
from zeoraid.undelete._site import Site


def in_thread(action: Callable[[], object]) -> None:
    errors = []

    def run() -> None:
        try:
            action()
        except Exception as error:  # noqa: BLE001
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]


def journal() -> list[str]:
    with script() as app:
        return [key for key in app._p_jar.root() if " job " in key]


class Large(Case):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(mock.patch("zeoraid.undelete._run.SMALL", 0))
        self.enterContext(mock.patch("zeoraid.undelete._pace.PAUSE", 0.05))

    @contextmanager
    def between(self, action: Callable[[int], object]) -> Iterator[None]:
        """Give each step a transaction of its own, and call action with the number of each that has committed."""
        numbers = count(1)

        def committed(pace: Pace) -> None:
            pace.seconds = 0
            action(next(numbers))

        with mock.patch.object(Pace, "committed", committed):
            yield

    def interrupt(self, commits: int, *flags: str) -> int:
        """Run the command up to that commit, and return its exit status."""

        def stop(number: int) -> None:
            if number == commits:
                raise KeyboardInterrupt

        with self.between(stop):
            return command(self.news, "-yes", *flags)[0]

    def found(self, top: str) -> list[str]:
        return sorted(item["id"] for item in rest("GET", f"{top}/@search?metadata_fields=id&b_size=1000")["items"])

    # Without rule B18: An interruption leaves content that no search finds, and the command says that it is already back.
    def test_interrupted_after_each_commit(self) -> None:
        self.full_folder()
        before = state(self.top)
        rest("DELETE", self.news)
        self.assertEqual(self.interrupt(1), 3)
        self.assertEqual(request("GET", self.news, status="*").status_int, 404)
        self.expect(0, f"the return of {self.news} is incomplete; -tid .* -yes completes it")
        self.assertEqual(self.interrupt(2), 3)  # it starts again, because nothing is attached yet
        for _ in range(100):
            if not journal():
                break
            for path in self.top, f"{self.top}/last", f"{self.top}/@search?fullobjects=1":
                rest("GET", path)
            self.assertEqual(self.interrupt(1 if request("GET", self.news, status="*").status_int == 200 else 10), 3)
        self.assertEqual(journal(), [])
        self.assert_state(before)

    def test_packs_between_the_transactions(self) -> None:
        self.full_folder()
        before = state(self.top)
        rest("DELETE", self.news)

        def act(number: int) -> None:
            pack()
            raise KeyboardInterrupt

        with self.between(act):
            self.expect(3, "repeat the command", self.news, "-yes")
        self.expect(1, "would return", self.news)
        self.interrupt(15)
        pack()
        self.expect(1, f"5 items returned.*\n.*{self.top}/last keeps a version", f"https://example.org{self.news[6:]}/view", "-yes")
        self.assert_state({**before, **{key: value for key, value in state(self.top).items() if key.startswith(f"{self.top}/last")}})
        self.assertEqual(len(rest("GET", f"{self.top}/last")["relatedItems"]), 2)

    def test_removed_user_has_no_roles_between_the_transactions(self) -> None:
        self.small_folder()
        register("leaver")
        share(self.news, "leaver", Editor=True)
        rest("DELETE", self.news)
        rest("DELETE", "/Plone/@users/leaver")
        self.refused("leaver was removed", self.news)
        for _ in range(2):  # the second command makes a new plan
            self.interrupt(1, "-allow-withdrawn-access")
            self.refused("leaver was removed", self.news)
        pack()  # only the journal has the plan now
        self.refused("leaver was removed", self.news)
        for _ in range(10):
            if request("GET", self.news, status="*").status_int == 404:
                self.interrupt(1, "-allow-withdrawn-access")
        self.assertNotIn("leaver", roles_of(self.news))
        self.expect(1, f"2 items returned .*\n  not as it was: leaver loses the roles on {self.news}: Editor\n", self.news, "-yes")

    def test_editor_saves_during_every_other_transaction(self) -> None:
        self.full_folder()
        before, calls, index = state(self.news), count(), Indexer.index
        rest("DELETE", self.news)
        saved: list[Any] = []

        def racing(indexer: Indexer, catalog: Any, obj: Any) -> None:
            index(indexer, catalog, obj)
            if (number := next(calls)) % 2 == 0:
                in_thread(lambda: saved.append(add(f"{self.top}/page{number}", text=link({"UID": "none"}))))

        with mock.patch.object(Indexer, "index", racing), mock.patch.object(Indexer, "prepare", autospec=True, side_effect=Indexer.prepare) as prepare:
            self.expect(0, r"(?s)\w+: \d+ of \d+\n.*5 items returned", self.news, "-yes")
        self.assertTrue(prepare.called)
        self.assertEqual({key for key, value in state(self.news).items() if before.get(key) != value}, set())
        self.assertLessEqual({page["id"] for page in saved}, set(self.found(self.top)))

    def test_editors_work_in_a_folder_that_is_not_complete(self) -> None:
        target = add(f"{self.top}/target")
        add(self.news, "Folder")
        pages = {name: add(f"{self.news}/{name}", relatedItems=[target["UID"]]) for name in ("deleted", "edited", "linked", "moved")}
        rest("PATCH", f"{self.news}/edited", {"text": link(pages["moved"])})
        rest("DELETE", self.news)

        def edit() -> None:
            rest("PATCH", f"{self.news}/edited", {"title": "Newer", "relatedItems": []})
            rest("PATCH", f"{self.top}/target", {"text": {"content-type": "text/html", "data": '<a href="news/linked">x</a>'}})
            rest("POST", f"{self.top}/@move", {"source": f"{self.news}/moved"})
            rest("DELETE", f"{self.news}/deleted")

        pending = [edit]

        def once_attached(number: int) -> None:
            if request("GET", self.news, status="*").status_int == 200 and pending:
                pending.pop()()

        with self.between(lambda number: in_thread(lambda: once_attached(number))):
            self.expect(1, f"relatedItems from {self.news}/edited .* is gone", self.news, "-yes")
        self.assertEqual(self.found(self.news), ["edited", "linked", "news"])
        self.assertEqual(rest("GET", f"{self.news}/edited")["relatedItems"], [])
        linked = rest("GET", f"/Plone/@relations?source={pages['edited']['UID']}")["relations"]["isReferencing"]["items"]
        self.assertEqual([entry["target"]["UID"] for entry in linked], [pages["moved"]["UID"]])
        self.expect(0, "1 item returned", f"{self.news}/deleted", "-yes")
        sources = rest("GET", f"/Plone/@relations?target={target['UID']}")["relations"]["relatedItems"]["items"]
        self.assertCountEqual([entry["source"]["UID"] for entry in sources], [pages[name]["UID"] for name in ("deleted", "linked", "moved")])
        self.assertEqual(rest("GET", f"/Plone/@relations?target={pages['linked']['UID']}")["relations"]["isReferencing"]["items_total"], 1)

    def test_item_is_not_indexed_from_an_outdated_state(self) -> None:
        """With the catalog in another database, the editor's change to the entry does not conflict."""
        self.small_folder()
        rest("DELETE", self.news)
        index, pending = Indexer.index, ["Newer"]

        def rename() -> None:
            with script() as app:
                app.unrestrictedTraverse(f"{self.news}/page").title = pending.pop()

        def racing(indexer: Indexer, catalog: Any, obj: Any) -> None:
            if obj.getId() == "page" and pending:
                in_thread(rename)
            index(indexer, catalog, obj)

        with mock.patch.object(Indexer, "index", racing):
            self.expect(0, "2 items returned", self.news, "-yes")
        self.assertEqual([item["title"] for item in rest("GET", self.news)["items"]], ["Newer"])

    def test_deleted_again_before_it_is_complete(self) -> None:
        self.full_folder()
        rest("DELETE", self.news)
        self.interrupt(15)
        self.assertEqual(request("GET", self.news, status="*").status_int, 200)
        rest("DELETE", self.news)
        self.assertIn("5 items returned", command(self.news, "-yes")[1])
        self.assertEqual(journal(), [])
        self.assertLessEqual({"news", "inner", "one", "two", "photo"}, set(self.found(self.news)))
        self.assertEqual(len(rest("GET", f"{self.top}/last")["relatedItems"]), 2)

    def test_name_is_taken_before_the_item_is_attached(self) -> None:
        self.small_folder()
        rest("DELETE", self.news)
        with self.between(lambda number: in_thread(lambda: add(self.news, title="Newer")) if number == 1 else None):
            self.expect(3, "is taken", self.news, "-yes")
        self.assertEqual(journal(), [])
        self.expect(0, "2 items returned", self.news, "-as", "old", "-yes")
        self.assertEqual(self.found(f"{self.top}/old"), ["old", "page"])

    def test_failing_indexer_stops_only_its_item(self) -> None:
        self.small_folder()
        add(f"{self.news}/bad")
        add(f"{self.news}/last")
        rest("DELETE", self.news)
        index = Indexer.index

        def failing(indexer: Indexer, catalog: Any, obj: Any) -> None:
            if obj.getId() == "bad":
                raise ValueError("no converter")
            index(indexer, catalog, obj)

        with mock.patch.object(Indexer, "index", failing), mock.patch("zeoraid.undelete._run.SMALL", 1000):
            for flags in [], ["-yes"]:
                self.expect(3, f"incomplete: indexing failed for {self.news}/bad: .*no converter", self.news, *flags)
        self.assertEqual(self.found(self.news), ["last", "news", "page"])
        self.expect(0, "4 items returned", self.news, "-yes")
        self.assertEqual(self.found(self.news), ["bad", "last", "news", "page"])

    def test_guard_stops_a_later_transaction(self) -> None:
        add(f"{self.top}/other")
        self.small_folder()
        rest("DELETE", self.news)
        with mock.patch.object(Site, "number", lambda site, *_: site.container._delOb("other")):
            self.expect(3, f"incomplete: .*would remove {self.top}/other", self.news, "-yes")
        rest("GET", f"{self.top}/other")
        self.expect(0, "2 items returned", self.news, "-yes")

    def test_command_waits_for_a_request_that_has_lost(self) -> None:
        manager = transaction.TransactionManager()
        slow = Zope2.DB.open(manager)
        self.addCleanup(slow.close)
        self.addCleanup(manager.abort)
        slow.root()["Application"].rival = 1
        with script() as app:
            app.rival = 2
            pace = Pace(app._p_jar)
        pace.committed()
        with self.assertRaises(transaction.interfaces.TransientError):
            manager.commit()
        manager.abort()
        tid, calls = last_tid(), count()

        def retry_late() -> bool:
            if next(calls) == 30:  # after more than the usual pause
                slow.root()["Application"].rival = 1
                manager.commit()
            return False

        with mock.patch("zeoraid.undelete._pace.RETRY", 600):
            pace.wait(retry_late)
        self.assertNotEqual(last_tid(), tid)
