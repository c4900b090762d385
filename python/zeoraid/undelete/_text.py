"""Parses arguments and formats output."""

from __future__ import annotations

import re
import unicodedata
from datetime import datetime, timedelta, timezone

UNITS = {"second": 1, "minute": 60, "hour": 3600, "day": 86400, "week": 604800}
AMOUNT = r"(\d+) ?(s(?:ec(?:ond)?s?)?|m(?:in(?:ute)?s?)?|h(?:ours?)?|d(?:ays?)?|w(?:eeks?)?) ?"
CLOCK_SKEW = 300  # the seconds by which tids may be ahead in normal operation


class Refused(Exception):
    """The request cannot be carried out, and nothing was changed. hint says what to do instead."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class AlreadyBack(Refused):
    """The item needs no return."""


def printable(text: str) -> str:
    """Escape the characters with which a title or a name could control a terminal or forge a line."""
    joiners = "\u200c\u200d"  # part of the spelling in some scripts
    return "".join(
        ascii(c)[1:-1] if unicodedata.category(c) in ("Cc", "Cf", "Cs", "Zl", "Zp") and c not in joiners else c
        for c in text
    )


def one_line(cause: object) -> str:
    return " ".join(str(cause).split()) or type(cause).__name__


def plural(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def parse_id(text: str) -> bytes:
    """Parse an oid or a tid."""
    match = re.fullmatch(r"(?:0x)?([0-9a-fA-F]{1,16})", text)
    if not match or int(match[1], 16) >= 2**63 - 1:
        raise Refused(f"{text} is not an id of at most 16 hex digits")
    return bytes.fromhex(match[1].zfill(16))


def parse_time(text: str, now: datetime) -> bytes:
    """Return the tid of a time. now is the local time, without a zone."""
    if re.fullmatch(r"(0x)?[0-9a-fA-F]{15,16}", text):
        return parse_id(text)
    try:
        if re.fullmatch(f"(?:{AMOUNT})+(?:ago)?", text):
            seconds = {name[0]: size for name, size in UNITS.items()}
            ago = sum(int(count) * seconds[unit[0]] for count, unit in re.findall(AMOUNT, text))
            return tid_at(now.timestamp() - ago)
        full = text.replace("yesterday", str(now.date() - timedelta(days=1)))
        if re.match(r"\d\d:", full):
            full = f"{now.date()} {full}"
        return tid_at(datetime.fromisoformat(re.sub(r" (?=[+-])", "", full).replace("Z", "+00:00")).timestamp())
    except (ValueError, OverflowError, OSError):
        raise Refused(f"{text} is not a time", 'use a form such as 10:42, "2026-03-31 10:42" or "2 days ago"') from None


def tid_at(seconds: float) -> bytes:
    t = datetime.fromtimestamp(max(seconds, 0), timezone.utc)
    minutes = ((((t.year - 1900) * 12 + t.month - 1) * 31 + t.day - 1) * 24 + t.hour) * 60 + t.minute
    return (minutes << 32 | int((t.second + t.microsecond / 1e6) / 60 * 2**32)).to_bytes(8, "big")


def clock_warning(times: list[bytes | None], last: bytes, now: datetime) -> str:
    """Return a warning if times cannot select among the transactions up to last, which are dated in the future."""
    present = tid_at(now.timestamp() + CLOCK_SKEW)
    if last <= present or not any(time and time <= present for time in times):
        return ""
    return (
        f"transactions are dated in the future, up to {format_time(last)}: every commit since a clock was ahead "
        "counts as later than any past time; if the clock is right, give a transaction id from the list instead of a time"
    )


def format_time(tid: bytes) -> str:
    from persistent.timestamp import TimeStamp

    local = datetime.fromtimestamp(TimeStamp(tid).timeTime(), timezone.utc).astimezone().isoformat(" ", "seconds")
    return f"{local[:19]} {local[19:]}"
