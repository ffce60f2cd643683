"""Reference model of fastcore.sharedcache without eviction, based on a dict."""

from dataclasses import dataclass


@dataclass
class ModelEntry:
    value: bytes
    fresh_until: float
    keep_until: float
    tags: dict[str, int]  # Each tag's invalidation count when the stamp was taken.
    flags: int = 0
    meta: bytes = b""
    claimed: float = 0.0
    pending: bool = False


class Model:
    def __init__(self) -> None:
        self.entries: dict[bytes, ModelEntry] = {}
        self.invalidations: dict[str, list[bool]] = {}  # Each tag's invalidations in order; True means soft.
        self.epoch = 0

    def stamp(self, tags: list[str]) -> tuple[int, dict[str, int]]:
        return self.epoch, {tag: len(self.invalidations.get(tag, [])) for tag in tags}

    def state(self, key: bytes, now: float) -> str:
        """Return "pending", "stale", "fresh", or an empty string if the key is absent."""
        entry = self.entries.get(key)
        if entry is None or now >= entry.keep_until:
            return ""
        since = [soft for tag, seen in entry.tags.items() for soft in self.invalidations.get(tag, [])[seen:]]
        if entry.pending:
            return "pending"
        if not all(since):
            return ""
        return "stale" if since or now >= entry.fresh_until else "fresh"

    def get(self, key: bytes, now: float) -> bytes | None:
        return self.entries[key].value if self.state(key, now) == "fresh" else None

    def set(
        self, key: bytes, entry: ModelEntry, stamp: tuple[int, dict[str, int]], *, absent_only: bool, now: float
    ) -> bool:
        epoch, entry.tags = stamp
        if epoch != self.epoch or (absent_only and self.state(key, now) == "fresh"):
            return False
        self.entries[key] = entry
        return True

    def delete(self, key: bytes, now: float) -> bool:
        existed = self.state(key, now) in ("fresh", "stale")
        self.entries.pop(key, None)
        return existed

    def touch(self, key: bytes, until: float, keep: float, now: float) -> bool:
        if self.state(key, now) not in ("fresh", "stale"):
            return False
        entry = self.entries[key]
        entry.fresh_until = until
        entry.keep_until = keep
        entry.claimed = 0.0
        return True

    def claim(self, key: bytes, until: float, now: float) -> bool:
        state = self.state(key, now)
        if state == "":
            self.entries[key] = ModelEntry(b"", 0.0, until, {}, pending=True)
            return True
        if state == "stale" and now >= self.entries[key].claimed:
            self.entries[key].claimed = until
            return True
        return False

    def invalidate(self, tag: str, soft: bool) -> None:
        self.invalidations.setdefault(tag, []).append(soft)

    def clear(self) -> None:
        self.entries.clear()
        self.epoch += 1

    def expire(self, now: float) -> int:
        expired = [key for key in self.entries if self.state(key, now) == ""]
        for key in expired:
            del self.entries[key]
        return len(expired)
