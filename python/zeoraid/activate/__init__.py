"""Importing this package makes every ZEO client that the process opens a zeoraid client.

It exists for the line "%import zeoraid.activate" in zope.conf. ZConfig cannot redefine the section
types <zeoclient> and <clientstorage>, and a new type would mean changing three lines in a file that
is often generated. ZEO's class keeps its name, because ZEO 5 refers to it in calls of super.
"""

from __future__ import annotations

from typing import Any

import ZEO.ClientStorage

from zeoraid.client import ClientStorage


def _new(cls: type, *args: Any, **options: Any) -> Any:
    return object.__new__(ClientStorage if cls is ZEO.ClientStorage.ClientStorage else cls)


ZEO.ClientStorage.ClientStorage.__new__ = staticmethod(_new)
