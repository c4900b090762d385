"""Divides a return into transactions.

A small item returns in one. A large one would conflict with every editor, so a first transaction
restores its records, which nothing else writes, and stores the plan in the journal. The steps then
run in short transactions, each of which records how far it has come.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from math import inf
from typing import Any

import transaction
from Acquisition import aq_base
from Testing.makerequest import makerequest
from ZODB.POSException import ConflictError, StorageError, TransactionError
from zope.globalrequest import getRequest, setRequest

from ._guard import Guard, flush, positions
from ._history import SOURCE_HINT, Database, Deletion, contents_of, following
from ._indexing import Indexer
from ._journal import Job, Journal
from ._pace import Pace
from ._progress import Progress
from ._records import DESCRIPTION
from ._restore import Attempt, site_of
from ._site import ACTIVITIES, Site, wrapped
from ._start import release_held
from ._survey import Outdated, Survey
from ._text import Refused, one_line
from ._traces import Traces, is_unpacked
from ._tree import Path, join

SMALL, TRIES = 150, 2  # the items and steps for which one transaction is tried, and how often
ATTEMPTS = 30  # for one transaction
AHEAD = 500  # the steps that are prepared at most
# These steps only call the catalog, as an editor's save does. The guard would take longer than they do.
UNGUARDED = {"index"}, {"enter"}, {"refresh"}
FLUSH = 500  # the steps between two savepoints
PASSING = ConflictError, StorageError, TransactionError, OSError  # these errors are not the fault of a step


class StepFailed(Exception):
    """A step after the one that attaches the item has raised an error, for example in an add-on."""


@contextmanager
def own_request(app: Any) -> Iterator[Any]:
    """Yield app with a new request. Plone caches the site and catalog results there, which are wrong for another transaction."""
    outer, app = getRequest(), makerequest(aq_base(app))
    app.REQUEST["PARENTS"] = [app]
    setRequest(app.REQUEST)
    try:
        yield app
    finally:
        release_held(app.REQUEST)
        setRequest(outer)


class Run:
    """Brings back the deletions of one command, which share the survey of their database.

    Without commit, it does the same work in one transaction, which the caller aborts.
    """

    def __init__(
        self,
        app: Any,
        commit: bool,
        allow_missing_blobs: bool = False,
        write: Callable[[str], None] | None = None,
        allow_withdrawn_access: bool = False,
    ) -> None:
        self.app, self.commit, self.allow_missing_blobs = app, commit, allow_missing_blobs
        self.allow_withdrawn_access = allow_withdrawn_access
        self.progress = Progress(write)
        self.surveys: dict[Any, Survey] = {}  # by connection
        self.traces: Traces | None = None  # of the last deletion
        transaction.abort()

    def survey(self, database: Database) -> Survey:
        if database.live not in self.surveys:
            self.surveys[database.live] = Survey(database, self.progress)
        return self.surveys[database.live]

    def traces_of(self, deletion: Deletion) -> Traces:
        if self.traces is None or (self.traces.database.live, self.traces.tid) != (deletion.database.live, deletion.tid):
            self.traces = Traces(deletion.database, deletion.tid)
        return self.traces

    def restore(self, deletion: Deletion, name: str | None) -> Job:
        job = Return(self, deletion, name).run()
        # It may have been deleted before an earlier return of it, or of something in it, was complete.
        for other in list(Journal(deletion.database).jobs()):
            if other.attached and other.deletion.tid != deletion.tid and any(step[:2] == ("number", other.item) for step in job.steps):
                rest = Return(self, other.deletion).run()
                job.losses, job.errors = job.losses + rest.losses, job.errors + rest.errors
        return job


class Return:
    """The transactions for one deletion."""

    def __init__(self, run: Run, deletion: Deletion, name: str | None = None) -> None:
        self.shared, self.app, self.deletion, self.database = run, run.app, deletion, deletion.database
        self.journal, self.indexer, self.pace = Journal(self.database), Indexer(), Pace(self.database.live)
        self.name = deletion.path[-1] if name is None else name
        self.members: list[tuple[Path, bytes]] = []  # those that are not attached yet, by their paths below the item
        self.planned: tuple[Survey, Path, Survey] | None = None  # a survey, the item's path, and the survey with the members
        self.progress = Progress(None)
        self.prepared = 0  # the number of the next step to prepare
        self.batch = 1  # the number of steps in the last transaction
        self.suspects = 0  # the steps before this number run alone, because one of them fails
        self.current = range(0)  # the numbers of the steps in this transaction

    def run(self) -> Job:
        job = self.journal.find(self.deletion)
        try:
            # Until the item is attached, a new plan is better, because it sees what has happened since.
            if job is None or (not job.attached and is_unpacked(self.database, self.deletion.tid)):
                job = self.start(job)
            self.progress = self.shared.progress if len(job.steps) > SMALL else self.progress
            while job.done < len(job.steps):
                job = self.advance(job)
            return job
        except BaseException as error:
            transaction.abort()
            if not isinstance(error, Refused) or job is None or not job.attached:
                raise
            return replace(job, errors=[*job.errors, str(error)])

    def transact(self, work: Callable[[int], Job]) -> Job:
        """Call work with the number of the attempt, and commit, until that succeeds."""
        for number in range(ATTEMPTS):
            written = []
            try:
                self.shared.survey(self.database)
                if self.shared.commit:
                    transaction.begin()
                with own_request(self.shared.app) as self.app:
                    job = work(number)
                    if self.shared.commit:
                        transaction.get().setUser("zeoraid", "")
                        transaction.get().note(f"{DESCRIPTION}{join(job.path)} from before {self.deletion.tid.hex()}")
                        self.pace.others_committed()
                        written = [obj for live in self.database.live.connections.values() for obj in live._registered_objects]
                        transaction.commit()
                        self.pace.committed()
                if job.attached and self.planned is not None:
                    self.planned[2].merge()
                    self.planned, self.members = None, []
                return job
            except Outdated:
                transaction.abort()
                del self.shared.surveys[self.database.live]
            except ConflictError:
                transaction.abort()
                self.pace.conflicted()
                for obj in written:  # the next attempt needs them, and should be short
                    with suppress(KeyError):
                        obj._p_activate()
                self.pace.wait(lambda: False)
        raise Refused(f"other transactions conflicted with all {ATTEMPTS} attempts", "repeat the command")

    def start(self, interrupted: Job | None) -> Job:
        """Restore the records. Complete a small return, and store a large one in the journal."""
        database, tid = self.database, self.deletion.tid
        packed = Refused(f"a pack has removed the state before the deletion of {join(self.deletion.path)}", SOURCE_HINT)
        with database.before(tid) as before, database.before(following(tid)) as after:
            if not is_unpacked(database, tid):
                raise packed
            contents = contents_of(self.deletion)
            traces = self.shared.traces_of(self.deletion)
            self.progress = self.shared.progress if len(contents) > SMALL else self.progress

            def work(number: int) -> Job:
                survey, checked = self.shared.survey(database), positions(database.live)
                attempt = Attempt(self.deletion, before, after, survey, self.shared.allow_missing_blobs)
                job = attempt.run(self.app, contents, self.name, traces, self.progress)
                if not is_unpacked(database, tid):  # objects that a pack has removed look as if they had never existed
                    raise packed
                # The records of an interrupted start no longer show which blobs were lost.
                earlier = interrupted.lost_blobs if interrupted else []
                job.losses += earlier
                job.lost_blobs = attempt.records.lost_blobs + earlier
                self.planned, self.members = None, attempt.returning()
                self.journal.remove(job)
                if not self.shared.commit or (job.items + len(job.steps) <= SMALL and number < TRIES and not self.suspects):
                    self.perform(job, inf, checked)
                    return job
                self.journal.add(job, self.members, [database.live.get(oid) for oid in attempt.keep])
                self.perform(job, None, checked)
                database.live._readCurrent.clear()  # no container matters before the item is attached
                return job

            try:
                return self.transact(work)
            except StepFailed:  # in several transactions, that stops only its own item
                transaction.abort()
                self.suspects = 1
                return self.transact(work)

    def advance(self, last: Job) -> Job:
        """Run some steps in a transaction. If one fails after the item is attached, note that and continue."""
        if self.shared.commit:
            self.wait(last)
        try:
            return self.transact(lambda number: self.proceed(last, number))
        except PASSING:
            raise
        except Exception as error:
            transaction.abort()
            job = self.journal.find(self.deletion)
            if job is None or not self.current or not self.shared.commit:
                raise
            if not job.attached:
                if is_unpacked(self.database, self.deletion.tid):  # otherwise only the journal still has the item
                    self.transact(lambda _: self.abandon(last))
                raise
            if len(self.current) > 1:
                self.suspects = self.current.stop
                return job
            step, cause = job.steps[self.current.start], one_line(error)
            return self.transact(lambda number: self.proceed(last, number, (step, cause)))

    def abandon(self, job: Job) -> Job:
        self.journal.remove(job)
        return replace(job, done=0)

    def proceed(self, last: Job, attempt: int, failure: tuple[Any, str] | None = None) -> Job:
        self.current = range(0)
        job = self.journal.find(self.deletion)
        if job is None:  # another command has completed it
            return replace(last, done=len(last.steps))
        job.deletion = self.deletion
        if failure and job.steps[job.done] == failure[0]:
            self.note_failure(job, self.survey(job), failure[1])
            job.done += 1
        else:
            deadline = 0 if job.done < self.suspects else self.pace.deadline(attempt)
            self.perform(job, deadline if self.shared.commit else inf, positions(self.database.live))
        if job.done < len(job.steps):
            self.journal.update(job)
        elif job.failed:
            self.journal.add(replace(job, steps=job.failed, hidden=0, done=0, failed=[], errors=[]))
        else:
            self.journal.remove(job)
        self.current = range(0)  # an error of the commit is not that of a step
        return job

    def survey(self, job: Job) -> Survey:
        """Return the survey as it will be once the item is attached."""
        survey, now = self.shared.survey(self.database), self.database.now()
        if job.attached:
            return survey
        if self.planned is None or self.planned[:2] != (survey, job.path):
            self.members = self.members or self.journal.members(job)
            if live := next((path for _, oid in self.members if (path := survey.path(now, oid))), None):
                raise Refused(f"a part of {join(self.deletion.path)} is already back, at {join(live)}")
            self.planned = survey, job.path, survey.including(((*job.path, *below), now.get(oid)) for below, oid in self.members)
        return self.planned[2]

    def place(self, job: Job) -> Path | None:
        """Return the path that the item has or will have, or None if it has been deleted again."""
        survey, now = self.shared.survey(self.database), self.database.now()
        if job.attached:
            path, item = survey.path(now, job.item[0]), now.get(job.item[0])
            if path is None and item is not None and item._p_serial > survey.tid:  # another command has attached it
                raise Outdated
            return path
        container = survey.path(now, job.steps[job.hidden - 1][1][0])
        if container is None:
            raise Refused(f"its container {join(job.path[:-1])} has been deleted too", "bring the container back first")
        return (*container, self.name)

    def perform(self, job: Job, deadline: float | None, checked: dict[str, int]) -> None:
        """Run at least one step, or none without a deadline, and check the transaction."""
        self.check_access(job)
        first = job.done
        self.current = range(first, first + 1) if not job.attached else range(0)
        if (path := self.place(job)) is None:
            self.journal.postpone([(job.item, step) for step in (*job.failed, *job.steps[job.done :])])
            job.done, job.failed = len(job.steps), []
            job.losses.append(f"{join(job.path)} has been deleted again")
            return
        job.path, container = path, wrapped(self.app, path[1:-1])
        with site_of(container):
            site = Site(self.database, self.survey(job), container, job, self.indexer)
            while deadline is not None and job.done < len(job.steps) and (job.done == first or self.has_time(job, deadline)):
                self.current = range(first, job.done + 1)
                self.run_step(site, job)
                job.done += 1
                if (job.done - first) % FLUSH == 0:
                    flush()
                if deadline == inf:
                    self.show(job)
            self.batch = job.done - first
            if first < job.hidden <= job.done:  # until now, the job could be replaced or abandoned
                self.journal.release(job.steps)
            self.journal.postpone(site.postponed)
            if {step[0] for step in job.steps[first : job.done]} not in UNGUARDED:
                absent = {oid for _, oid in self.members} if first < job.hidden else set()
                Guard(self.database, self.shared.survey(self.database), container, path, absent).check(checked)

    def check_access(self, job: Job) -> None:
        """Refuse to commit anything for an item that would bring withdrawn access back, unless it is in the site already."""
        if job.withdrawn and not job.attached and self.shared.commit and not self.shared.allow_withdrawn_access:
            hint = "add -allow-withdrawn-access, which drops the roles of removed users; then correct the state and the sharing of the rest"
            raise Refused(f"{join(job.path)} would return with access that was withdrawn: {'; '.join(job.withdrawn)}", hint)

    def run_step(self, site: Site, job: Job) -> None:
        try:
            site.run(job.steps[job.done])
        except (Refused, Outdated, *PASSING):
            raise
        except Exception as error:
            if not job.attached:
                raise
            if self.shared.commit:
                raise StepFailed(one_line(error)) from error
            self.note_failure(job, site.survey, one_line(error))

    def note_failure(self, job: Job, survey: Survey, cause: str) -> None:
        step = job.steps[job.done]
        path = survey.path(self.database.now(), step[1][0])
        job.errors.append(f"{ACTIVITIES[step[0]]} failed for {join(path or job.path)}: {cause}")
        job.failed.append(step)

    def has_time(self, job: Job, deadline: float) -> bool:
        """Report whether the next step belongs into this transaction."""
        kind = job.steps[job.done][0]
        unprepared = self.pace.busy and kind == "index" and job.done >= self.prepared
        return deadline == inf or (time.monotonic() < deadline and kind == job.steps[job.done - 1][0] and not unprepared)

    def show(self, job: Job) -> None:
        if job.done < len(job.steps) and self.progress.is_due():
            kind = job.steps[job.done][0]
            done, total = (sum(step[0] == kind for step in steps) for steps in (job.steps[: job.done], job.steps))
            self.progress.show(ACTIVITIES[kind], done, total)

    def wait(self, job: Job) -> None:
        """Wait for a good moment, and prepare the next steps meanwhile."""
        self.show(job)
        for path in list(self.indexer.prepared)[: -4 * AHEAD]:
            del self.indexer.prepared[path]
        self.prepared = max(self.prepared, job.done)

        def prepare() -> bool:
            # The values can depend on the steps of earlier kinds.
            if self.prepared >= min(job.done + AHEAD, len(job.steps)) or {job.steps[job.done][0], job.steps[self.prepared][0]} != {"index"}:
                return False
            with suppress(Exception), own_request(self.shared.app) as app:  # the step will meet the same error
                container = wrapped(app, job.path[1:-1])
                with site_of(container):
                    Site(self.database, self.survey(job), container, job, self.indexer).prepare(job.steps[self.prepared])
            transaction.abort()
            self.prepared += 1
            return True

        while self.pace.busy and self.prepared < job.done + self.batch * 3 // 2 + 1 and prepare():
            pass
        self.pace.wait(prepare)
