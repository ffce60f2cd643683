"""A shared cache whose lock is held by a process that is not running."""

from typing import Any

from fastcore.sharedcache import SharedCache


class LockedTable:
    """Fails writes until `unlock` is called, as docs/toolkit/sharedcache.md specifies. Reads take no lock."""

    def __init__(self, table: SharedCache):
        self._table = table
        self._is_locked = True

    def unlock(self) -> None:
        self._is_locked = False

    def __getattr__(self, name: str) -> Any:
        if self._is_locked and name in ("add", "set", "touch"):
            return self._failed_set if name == "set" else lambda *_, **__: False
        return getattr(self._table, name)

    def _failed_set(self, key: bytes, *_: object, **__: object) -> bool:
        self._table.delete(key)
        return False
