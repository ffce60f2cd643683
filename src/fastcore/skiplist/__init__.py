"""Sorted mappings: SkipList in this process, SharedSkipList in a region (see docs/toolkit/skiplist.md)."""

from fastcore.skiplist._skiplist import MAX_BYTES, SharedSkipList, SkipList, SkipListFull

__all__ = ["MAX_BYTES", "SharedSkipList", "SkipList", "SkipListFull"]
