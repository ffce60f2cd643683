"""Delete sets: the deleted clock ranges of each client.

A client's ranges are one strictly increasing array of boundaries: start, end, start, end. Ends are exclusive. The
arrays are never modified once they are built.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence

from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab.protocol import CLIENTS_MAX, CLOCK_MAX, MalformedError, Reader, number

# An update may list at most this many deleted ranges per client in arbitrary order. Longer lists must arrive sorted,
# because sorting them would block the event loop. Yjs and its Rust port Yrs always sort them.
UNSORTED_MAX = 10_000

DeleteSet = dict[int, Sequence[int]]


def read_delete_set(reader: Reader) -> DeleteSet:
    """Parse the delete set of an update. Raises MalformedError."""
    deleted: DeleteSet = {}
    for _ in range(reader.count(CLIENTS_MAX, "clients")):
        checkpoint()
        client, count = reader.number(), reader.number()
        if client in deleted:
            raise MalformedError(f"invalid Yjs update: client {client} must not appear twice in the delete set")
        ranges = (_read_range(reader) for _ in range(count))
        deleted[client] = _coalesce(sorted(ranges) if count <= UNSORTED_MAX else ranges)
    return {client: bounds for client, bounds in deleted.items() if bounds}


def encode_delete_set(deleted: Mapping[int, Sequence[int]]) -> bytes:
    """Encode a delete set in the Yjs update format."""
    encoded = bytearray(number(len(deleted)))
    for client in sorted(deleted, reverse=True):
        encoded += number(client) + number(len(deleted[client]) // 2)
        for start, end in _ranges(deleted[client]):
            encoded += number(start) + number(end - start)
    return bytes(encoded)


def contains(bounds: Sequence[int], clock: int) -> bool:
    """Return whether the Yjs `clock` is in a deleted range. `bounds` is a flat list of start and end clocks."""
    return bisect_right(bounds, clock) % 2 == 1


def partition(bounds: Sequence[int], start: int, end: int) -> Iterator[tuple[int, int, bool]]:
    """Split the Yjs clock range [start, end) into deleted and undeleted parts, and yield (start, end, is_deleted).

    `bounds` holds the deleted ranges as a flat, sorted list: [start, end, start, end, ...].
    """
    index = bisect_right(bounds, start)
    while start < end:
        checkpoint()
        stop = min(bounds[index], end) if index < len(bounds) else end
        yield start, stop, index % 2 == 1
        start, index = stop, index + 1


def subtract(bounds: Sequence[int], known: Sequence[int]) -> Sequence[int]:
    """Return the ranges in `bounds` minus the ranges in `known`. Each is a sorted list: [start, end, start, end,
    ...].
    """
    if bounds == known:
        return ()
    return _coalesce(
        (start, end) for whole in _ranges(bounds) for start, end, is_known in partition(known, *whole) if not is_known
    )


def unite(known: Sequence[int], added: Sequence[int]) -> Sequence[int]:
    """Return the union of two sets of Yjs clock ranges that do not overlap. Adjacent ranges are merged.

    The arguments and the result are flat, sorted lists: [start, end, start, end, ...].
    """
    united, at = array("I"), 0
    for boundary in added:
        checkpoint()
        index = bisect_left(known, boundary, at)
        united.extend(known[at:index])
        if index < len(known) and known[index] == boundary:
            at = index + 1
        else:
            united.append(boundary)
            at = index
    united.extend(known[at:])
    return united


def _read_range(reader: Reader) -> tuple[int, int]:
    checkpoint()
    start, length = reader.number(), reader.number()
    if not length or start + length > CLOCK_MAX:
        raise MalformedError(
            "invalid Yjs update: a deleted range must have a positive length and must end at or "
            f"before clock {CLOCK_MAX}"
        )
    return start, start + length


def _ranges(bounds: Sequence[int]) -> Iterator[tuple[int, int]]:
    for index in range(0, len(bounds), 2):
        checkpoint()
        yield bounds[index], bounds[index + 1]


def _coalesce(ranges: Iterable[tuple[int, int]]) -> Sequence[int]:
    bounds = array("I")
    for start, end in ranges:
        if not bounds or start > bounds[-1]:
            bounds.extend((start, end))
        elif start >= bounds[-2]:
            bounds[-1] = max(bounds[-1], end)
        else:
            raise MalformedError(
                f"unsupported Yjs update: if a client has over {UNSORTED_MAX} deleted ranges, they must be sorted"
            )
    return bounds
