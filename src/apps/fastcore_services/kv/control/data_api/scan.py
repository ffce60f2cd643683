"""Lists the keys of the whole store, one page at a time.

The keys come from a sequence of sources: the node's own keyspace or, in a sharded cluster, each Raft group, and then
each partition of each leaderless prefix. A cursor is `source:node:position`. It names the node because a position in
one replica's hash table means nothing in another's.
"""

import functools
import re
from collections import Counter
from collections.abc import Callable, Iterator

import falcon
from msgspec import Struct

from fastcore._internal import redis_glob
from fastcore.resp import ReplyError
from fastcore_services.kv.cluster.metadata.state import GROUPS_MAX
from fastcore_services.kv.cluster.view import GroupView
from fastcore_services.kv.config.leaderless import Leaderless
from fastcore_services.kv.control.data_api.quoting import escape
from fastcore_services.kv.control.data_api.session import LOCAL, Command, Session, UnreachableError, checked
from fastcore_services.kv.control.data_api.values import KeyInfo, describe_keys
from fastcore_services.kv.transfer.leaderless import PARTITIONS

PAGE_KEYS = 100
"""A page ends with the step that reaches this many keys."""
STEPS_MAX = 256
"""Limits the work of one request if few keys match."""
SPARSE_COUNT = 1000
"""The COUNT of SCAN for counting, and once many steps have found nothing."""
SPARSE_STEPS = 10
TAIL_BYTES_MAX = 128
"""Limits the part of a pattern after its first `*`, which the store may try at every position of every key."""
CHEAP_TAIL_BYTES = 8
"""A longer tail reduces the COUNT of SCAN in proportion, because the store serves no other client during a SCAN."""
COUNTED_MAX = 100_000
PREFIXES_MAX = 10_000
"""Counting ends with the step that reaches this many keys, or different prefixes."""
SEGMENT_BYTES_MAX = 200


class PrefixPage(Struct, frozen=True):
    counts: dict[str, int]
    """The number of keys with each of the most frequent prefixes, which are escaped like the names of keys."""
    cursor: str | None
    """Counts further keys, or is null if all have been counted."""


class KeyPage(Struct, frozen=True):
    keys: list[KeyInfo]
    cursor: str | None
    """Continues the scan, or is null at its end. A page may be empty before the end."""
    warnings: list[str]
    """Why some keys are missing."""


class Scan:
    """One request's part of a scan for the keys that match a glob `pattern` and, unless it is empty, a type."""

    def __init__(self, session: Session, pattern: bytes, kind: str):
        self._session = session
        self._pattern = pattern
        self._kind = kind
        # The store may try the text after the first `*` at every position of every key, so its length is limited.
        self._tail_bytes = len(pattern.partition(b"*")[2])
        if self._tail_bytes > TAIL_BYTES_MAX:
            raise falcon.HTTPBadRequest(
                description=f"the pattern must have at most {TAIL_BYTES_MAX} bytes after its first *, "
                f"but has {self._tail_bytes}"
            )
        self._found: dict[bytes, int] = {}
        """The matching keys, each with the node that probably serves it."""
        self._warnings: dict[str, None] = {}
        """An ordered set of messages."""
        self._node = LOCAL
        self._position = b""
        self._empty_steps = 0
        """The number of consecutive steps that have found no key."""
        self._count = PAGE_KEYS
        self._may_list_leaderless = True

    def read_page(self, cursor: str) -> KeyPage:
        """Return the page at `cursor`, which is empty for the first page."""
        for next_cursor in self._steps(cursor):  # noqa: B007
            if len(self._found) >= PAGE_KEYS:
                break
        return KeyPage(describe_keys(self._session, self._found), next_cursor, list(self._warnings))

    def count_prefixes(self, cursor: str) -> PrefixPage:
        """Group the keys from `cursor` on by their text up to the first colon after the pattern's literal start."""
        # An escaped character matches one byte, so it is replaced by one before the literal start is measured.
        without_escapes = re.sub(rb"(?s)\\.", b"-", self._pattern)
        literal_bytes = len(re.split(rb"[*?[]", without_escapes)[0])
        counts = Counter[bytes]()
        counted = 0
        self._count = SPARSE_COUNT
        for next_cursor in self._steps(cursor):  # noqa: B007
            for key in self._found:
                colon = key.find(b":", literal_bytes, literal_bytes + SEGMENT_BYTES_MAX)
                if colon >= 0:
                    counts[key[: colon + 1]] += 1
            counted += len(self._found)
            self._found = {}
            if counted >= COUNTED_MAX or len(counts) >= PREFIXES_MAX:
                break
        return PrefixPage({escape(prefix): count for prefix, count in counts.most_common(PAGE_KEYS)}, next_cursor)

    def _steps(self, cursor: str) -> Iterator[str | None]:
        """Add keys to `_found`, and yield the next cursor after each step."""
        sources = self._list_sources()
        # A cursor holds an index into `sources`, a node ID, and the position within that source in hexadecimal.
        match = re.fullmatch(r"([0-9]{1,9}):([0-9]{1,20}):([0-9a-f]*)", cursor or "0:0:")
        # The position must consist of whole bytes, which have two digits each.
        if not match or len(match[3]) % 2 or int(match[1]) >= len(sources):
            raise falcon.HTTPBadRequest(description="the cursor must come from the previous page of the same scan")
        index = int(match[1])
        self._node = int(match[2])
        self._position = bytes.fromhex(match[3])
        for _ in range(STEPS_MAX):
            before = len(self._found)
            sources[index]()
            self._empty_steps = self._empty_steps + 1 if len(self._found) == before else 0
            if not self._position:  # This source is exhausted.
                index += 1
            if index == len(sources):
                yield None
                return
            yield f"{index}:{self._node}:{self._position.hex()}"

    def _list_sources(self) -> list[Callable[[], None]]:
        """Return a function for each source. It takes one step, and clears the position at the end of the source."""
        sources: list[Callable[[], None]] = [self._scan_keyspace]
        if cluster := self._session.sharded_cluster:
            if not cluster.data_groups:
                raise falcon.HTTPServiceUnavailable(description="this node has not joined a cluster yet")
            groups = sorted(cluster.data_groups, key=lambda group: group.number)
            sources = [functools.partial(self._scan_group, group) for group in groups]
        literal = re.split(rb"[*?[\\]", self._pattern)[0]  # The pattern's text before its first special character.
        for space in self._session.service.settings.leaderless:
            prefix = space.prefix.encode()
            kind = "set" if space.kind == "set" else "string"  # TYPE reports all other CRDTs as strings.
            may_match = literal.startswith(prefix) or prefix.startswith(literal)
            if may_match and self._kind in ("", kind):  # An empty `_kind` selects all types.
                sources += [functools.partial(self._scan_partition, space, number) for number in range(PARTITIONS)]
        return sources

    def _scan_command(self, cursor: bytes | int) -> Command:
        count = SPARSE_COUNT if self._empty_steps >= SPARSE_STEPS else self._count
        count = count * CHEAP_TAIL_BYTES // max(self._tail_bytes, CHEAP_TAIL_BYTES)
        return ["SCAN", cursor, "MATCH", self._pattern, "COUNT", count, *(["TYPE", self._kind] if self._kind else [])]

    def _scan_keyspace(self) -> None:
        cursor, keys = self._session.execute(*self._scan_command(self._position or 0))
        self._found |= dict.fromkeys(keys, LOCAL)
        self._position = b"" if cursor == b"0" else cursor

    def _scan_group(self, group: GroupView) -> None:
        """Take one SCAN step in a Raft group. If the cursor's node has become unhealthy, start over on the leader."""
        if not self._position or self._node not in (group.leader, *group.healthy):
            self._node = group.leader
            self._position = b""
        if not group.leader:
            self._skip(f"Group {group.number} has no leader, so its keys are missing.")
            return
        # A SCAN cursor modulo GROUPS_MAX is its group, so the group's number is the cursor at which that group starts.
        # Without READONLY, a node that has just lost the leadership would silently skip the group.
        commands = [("READONLY",), self._scan_command(self._position or group.number), ("READWRITE",)]
        try:
            _, reply, _ = self._session.pipeline(self._node, commands)
            cursor, keys = checked(reply)
        except UnreachableError as error:
            self._skip(f"Some keys are missing: {error.description}.")
            return
        self._found |= dict.fromkeys(keys, self._node)
        # The group is exhausted once the cursor has moved on to another one.
        self._position = cursor if int(cursor) % GROUPS_MAX == group.number else b""

    def _scan_partition(self, space: Leaderless, number: int) -> None:
        """List leaderless keys, which SCAN ignores, on as many replicas as a read needs.

        If too few respond or the user lacks the permission, the partition is skipped with a warning.
        """
        cluster = self._session.cluster
        cursors = []
        assert cluster is not None
        nodes = []
        if self._may_list_leaderless:
            others = [node for node in cluster.nodes if node.id != cluster.node]
            nodes = [LOCAL, *(node.id for node in others if node.state not in ("down", "failed"))]
        for node in nodes:
            try:
                [reply] = self._session.pipeline(node, [("BACKUP", "KEYS", space.prefix, number, self._position)])
            except UnreachableError:
                continue
            if isinstance(reply, ReplyError) and str(reply).startswith("NOPERM"):
                self._may_list_leaderless = False
                break
            if checked(reply) is None:  # The node has no replica of the partition.
                continue
            quorum, cursor, *keys = reply
            matching = [key for key in keys if redis_glob.matches(self._pattern, key)]
            self._found |= dict.fromkeys(matching, LOCAL)
            cursors.append(cursor)
            if len(cursors) >= quorum:
                # The partition is finished only if every replica has returned an empty cursor.
                unfinished = [cursor for cursor in cursors if cursor]
                self._position = unfinished[0] if unfinished else b""
                return
        if self._may_list_leaderless:
            self._skip(f"Some keys with the prefix {space.prefix} are missing, because too few replicas responded.")
        else:
            self._skip("Leaderless keys are missing. Listing them requires +backup and read access to all keys.")

    def _skip(self, warning: str) -> None:
        self._warnings[warning] = None
        self._position = b""
