"""Shows how far a long return has come."""

from __future__ import annotations

import time
from collections.abc import Callable

INTERVAL = 2  # seconds between two lines


class Progress:
    def __init__(self, write: Callable[[str], None] | None) -> None:
        self.write, self.due = write, 0.0

    def is_due(self) -> bool:
        return self.write is not None and time.monotonic() >= self.due

    def show(self, activity: str, done: int, total: int | None = None) -> None:
        if self.write and self.is_due():
            self.write(f"{activity}: {done}" + (f" of {total}" if total else ""))
            self.due = time.monotonic() + INTERVAL
