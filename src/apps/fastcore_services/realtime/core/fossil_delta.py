"""Creates deltas in the format of the Fossil SCM (https://fossil-scm.org/home/doc/tip/www/delta_format.wiki).

A delta is the target's length, a sequence of copies from the source and of literal inserts, and a checksum. Unlike
Fossil's own encoder, this one limits its work on any input, because it runs on the event loop. It also never splits a
UTF-8 character, because JSON clients receive the delta as a string.
"""

import functools
import struct

DIGITS = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz~"
MATCH_MIN = 12  # A shorter copy saves next to nothing.
WINDOW = 256  # Number of bytes that are compared at a time.
# The search for matches stops after about as much work as scanning this many bytes, which takes a few milliseconds. The
# rest of the target then becomes an insert.
WORK_MAX = 4 << 20
PROBE_WORK = 2_000


@functools.lru_cache(maxsize=4)  # Clients of different wire formats need the same delta one after another.
def create_delta(source: bytes, target: bytes) -> bytes:
    """Return a delta that turns `source` into `target`. It is valid UTF-8 if `target` is."""
    parts = [_integer(len(target)), b"\n"]
    # `target_done` and `source_done` are the ends of the last copy.
    target_done = 0
    target_at = 0
    source_done = 0
    work = 0
    while target_at + MATCH_MIN <= len(target) and work < WORK_MAX:
        probe = target[target_at : target_at + MATCH_MIN]
        # Edits usually keep the order of the content, so the next match most likely follows the last one.
        source_at = source.find(probe, source_done)
        # `work` limits the time that a delta takes. Each search costs a constant plus the bytes that it scans.
        work += PROBE_WORK + (source_at - source_done if source_at >= 0 else len(source))
        if source_at < 0:  # Search the earlier part of the source too.
            source_at = source.find(probe, 0, source_done + MATCH_MIN)
        if source_at < 0:
            target_at += 4 + (target_at - target_done) // 4  # Take longer steps through content that is all new.
            continue
        # Extend the match in both directions, and then trim it to whole characters.
        equal_before = _match_before(source, source_at, target, target_at, target_done)
        equal_after = _match_after(source, source_at, target, target_at)
        start = _character_boundary(target, target_at - equal_before, +1)
        end = _character_boundary(target, target_at + equal_after, -1)
        source_start = source_at + start - target_at
        parts.append(_insert(target[target_done:start]))
        parts.append(b"%s@%s," % (_integer(end - start), _integer(source_start)))  # A copy is "LENGTH@OFFSET,".
        source_done = source_at + end - target_at
        target_done = end
        target_at = end
    parts += _insert(target[target_done:]), _integer(_checksum(target)), b";"
    return b"".join(parts)


def _match_after(source: bytes, source_at: int, target: bytes, at: int) -> int:
    """Return the number of equal bytes from the given indexes on."""
    length = 0
    limit = min(len(source) - source_at, len(target) - at)
    while length < limit:
        # The window grows with the match, so that a long match takes few comparisons.
        size = min(max(WINDOW, length), limit - length)
        left = source[source_at + length : source_at + length + size]
        right = target[at + length : at + length + size]
        if left != right:
            # Read as big-endian integers, the windows' XOR has a leading zero byte for each equal byte at their start.
            difference = int.from_bytes(left) ^ int.from_bytes(right)
            bytes_from_mismatch = (difference.bit_length() + 7) // 8
            return length + size - bytes_from_mismatch
        length += size
    return length


def _match_before(source: bytes, source_at: int, target: bytes, at: int, done: int) -> int:
    """Return the number of equal bytes before the given indexes, without going below index `done` of the target."""
    size = min(source_at, at - done)
    return _match_after(source[source_at - size : source_at][::-1], 0, target[at - size : at][::-1], 0)


def _character_boundary(text: bytes, at: int, step: int) -> int:
    """Move index `at` by `step` past the continuation bytes of a UTF-8 character, of which there are at most three."""
    for _ in range(3):
        if at < len(text) and text[at] & 0xC0 == 0x80:
            at += step
    return at


def _insert(literal: bytes) -> bytes:
    return b"%s:%s" % (_integer(len(literal)), literal) if literal else b""


def _integer(value: int) -> bytes:
    """Encode `value` in Fossil's base 64, with the most significant digit first."""
    highest_bit = max(value.bit_length() - 1, 0)
    shifts = range(highest_bit // 6 * 6, -1, -6)
    return bytes(DIGITS[(value >> shift) & 63] for shift in shifts)


def _checksum(data: bytes) -> int:
    padded = data + bytes(-len(data) % 4)
    return int(sum(struct.unpack(f">{len(padded) // 4}I", padded))) & 0xFFFFFFFF
