"""Version 1 of the Yjs update format: runs of structs for each client, followed by a delete set."""

from array import array
from bisect import bisect_right
from collections.abc import Mapping
from typing import NamedTuple

from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab.delete_set import DeleteSet, encode_delete_set, read_delete_set
from fastcore_services.realtime.collab.protocol import CLIENTS_MAX, CLOCK_MAX, MalformedError, Reader, number
from fastcore_services.realtime.collab.structs import SKIP, encode_struct, read_header, skip_content, slice_content


class Run:
    """A sequence of encoded Yjs structs from one client, with no gaps between their logical clocks.

    Struct `i` covers `clocks[i]` up to `clocks[i + 1]`, and its bytes are `data[offsets[i]:offsets[i + 1]]`.
    """

    __slots__ = ("client", "clocks", "data", "offsets")

    def __init__(self, client: int, start: int = 0):
        self.client = client
        self.data = bytearray()
        self.clocks = array("I", [start])
        self.offsets = array("I", [0])

    @property
    def start(self) -> int:
        return self.clocks[0]

    @property
    def end(self) -> int:
        return self.clocks[-1]

    def append(self, struct: bytes, end: int) -> None:
        self.data += struct
        self.clocks.append(end)
        self.offsets.append(len(self.data))

    def find(self, clock: int) -> int:
        """Return the index of the Yjs struct whose range of logical clocks contains `clock`."""
        return bisect_right(self.clocks, clock) - 1

    def struct(self, index: int, clock: int = 0) -> bytes:
        """Return the encoded Yjs struct number `index`.

        A struct covers a range of logical clocks. If `clock` is inside that range, only the part from `clock` onwards
        is returned.
        """
        struct = bytes(self.data[self.offsets[index] : self.offsets[index + 1]])
        start, end = self.clocks[index], self.clocks[index + 1]
        if clock <= start:
            return struct
        reader = Reader(struct)
        header = read_header(reader)
        payload = slice_content(reader, header.kind)(clock - start, end - start)
        return encode_struct(header.continued_after((self.client, clock - 1)), end - clock, payload)

    def section(self, clock: int) -> bytes:
        """Encode this client's part of a Yjs update: a header, followed by its structs from the logical time `clock`
        on.

        `clock` must be at least `self.start` and less than `self.end`.
        """
        index = self.find(clock)
        count = len(self.clocks) - 1 - index
        head = number(count) + number(self.client) + number(clock)
        return head + self.struct(index, clock) + self.data[self.offsets[index + 1] :]


class Update(NamedTuple):
    """A validated Yjs update: its original bytes, the content that it inserts (`runs`) and the ranges that it
    deletes.
    """

    data: bytes
    runs: list[Run]
    deleted: DeleteSet
    is_contiguous: bool
    """Whether each client in the update has at least one struct, and no gaps between its structs' clocks."""


def parse_update(data: bytes) -> Update:
    """Validate a binary Yjs update and split it into structs and deletions. Periodically yields to the event loop.

    Raises:
        MalformedError: The update is invalid, or would cause an exception in a Yjs client.
    """
    reader = Reader(data)
    runs: list[Run] = []
    clients: set[int] = set()
    is_contiguous = True
    for _ in range(reader.count(CLIENTS_MAX, "clients")):
        checkpoint()
        count, client, clock = reader.number(), reader.number(), reader.number()
        if client in clients:
            raise MalformedError(f"invalid Yjs update: client {client} must not appear twice in the list of clients")
        clients.add(client)
        is_contiguous &= count > 0
        run = None
        for _ in range(count):
            checkpoint()
            start = reader.at
            kind, end = _check_struct(reader, client, clock)
            if kind == SKIP:
                run, is_contiguous = None, False
            else:
                if run is None:
                    if len(runs) == CLIENTS_MAX:
                        raise MalformedError(
                            f"a Yjs update must not have more than {CLIENTS_MAX} runs (sequences of consecutive "
                            "edits by one client)"
                        )
                    runs.append(run := Run(client, clock))
                run.append(reader.since(start), end)
            clock = end
    deleted = read_delete_set(reader)
    reader.finish()
    return Update(data, runs, deleted, is_contiguous)


def encode_update(sections: Mapping[int, bytes], deleted: DeleteSet) -> bytes:
    """Encode a Yjs update from `sections` (the encoded structs by client ID) and the delete set `deleted`.

    The sections are written in descending order of client ID, as Yjs expects.
    """
    structs = b"".join([sections[client] for client in sorted(sections, reverse=True)])
    return number(len(sections)) + structs + encode_delete_set(deleted)


def parse_state_vector(data: bytes) -> dict[int, int]:
    """Parse a Yjs state vector into {client ID: next expected clock}. Raises MalformedError if it is invalid."""
    reader = Reader(data)
    clocks = {}
    # A document has at most CLIENTS_MAX client IDs. Allow twice as many here, because the editor may also have changes
    # from clients that the server has not seen.
    for _ in range(reader.count(2 * CLIENTS_MAX, "clients")):
        checkpoint()
        client = reader.number()
        clocks[client] = reader.number()
    reader.finish()
    return clocks


def _check_struct(reader: Reader, client: int, clock: int) -> tuple[int, int]:
    """Validate the Yjs struct with the ID (`client`, `clock`), and advance `reader` past it.

    Returns the struct's content type and the clock at which the client's next struct starts.
    """
    header = read_header(reader)
    for target_client, target_clock in header.dependencies():
        if target_clock >= (clock if target_client == client else CLOCK_MAX):
            raise MalformedError(
                f"invalid Yjs update: the item with ID {client}:{clock} must not refer to the later item "
                f"{target_client}:{target_clock}, which cannot exist yet"
            )
    end = clock + skip_content(reader, header.kind)
    if not clock < end <= CLOCK_MAX:
        raise MalformedError(
            f"invalid Yjs update: the struct with ID {client}:{clock} must have a positive length and must end at or "
            f"before clock {CLOCK_MAX}"
        )
    return header.kind, end
