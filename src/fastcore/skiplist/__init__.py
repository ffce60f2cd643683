"""Sorted mappings: SkipList for one process and SharedSkipList in shared memory. See docs/toolkit/skiplist.md."""

from fastcore.skiplist._skiplist import MAX_BYTES, SharedSkipList, SkipList, SkipListFullError

__all__ = ["MAX_BYTES", "SharedSkipList", "SkipList", "SkipListFullError"]
