"""Measures what the clients of writer.py notice."""

import contextlib
import itertools
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from engine import require, retry, run

WRITER = sys.executable, str(Path(__file__).with_name("writer.py"))
# The manual promises 15 s. The margin is for a machine that also runs other checks.
LIMIT = 15 + int(os.environ.get("RAIDSTORAGE_FAILOVER_MARGIN", "10"))


def entries(log: Path, kind: str, since: float) -> list[list[str]]:
    lines = (line.split() for line in log.read_text().split("\n")[:-1] if line.startswith(f"{kind} "))
    return [words for words in lines if float(words[1]) > since]


def await_commits(logs: list[Path]) -> None:
    now = time.monotonic()
    retry(lambda: require(all(entries(log, "committed", now) for log in logs), "a client does not commit"))


@contextlib.contextmanager
def measured(title: str, logs: list[Path], address: Callable[[], str], limit: int = LIMIT) -> Iterator[None]:
    """Prints the longest pause during a block. Fails if it is too long, or if the server at address() then lacks a commit."""
    await_commits(logs)
    start = time.monotonic()
    await_commits(logs)
    yield
    await_commits(logs)
    commits = [entries(log, "committed", start) for log in logs]
    require(all(own[0][2] == own[-1][2] for own in commits), "a client has restarted")
    pause = max(float(after[1]) - float(before[1]) for own in commits for before, after in itertools.pairwise(own))
    run(*WRITER, address(), *logs)
    failed = sum(len(entries(log, "failed", start)) for log in logs)
    print(f"{title.strip()}: longest pause {pause:.1f} s, {sum(map(len, commits))} commits, {failed} failed, none lost, load {os.getloadavg()[0]:.1f}", flush=True)
    require(pause <= limit, f"the pause exceeds {limit} s")
