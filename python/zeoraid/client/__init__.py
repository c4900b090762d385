"""A ZEO client that reads ahead and detects a hung server. It needs ZEO 5.4 or 6."""

from zeoraid.client.storage import ClientStorage

__all__ = ["ClientStorage"]
