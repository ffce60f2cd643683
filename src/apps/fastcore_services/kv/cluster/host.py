"""What the cluster needs of `fastcore._internal.kvserver.Node`: many raft groups in a process, and texts to other nodes.

Everything returns at once, and what is called back comes from the event loop: it must not wait.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Literal, Protocol, TypedDict


class Member(TypedDict):
    """A group of which this node has a copy."""

    number: int
    leader: int
    """0: none is known."""
    term: int
    members: dict[int, Literal["voter", "old voter", "learner"]]
    """`old voter`: until a change is committed."""
    changing: bool
    up: list[int]
    """Of the members; only where it leads, and so is `ready`."""
    ready: list[int]
    """Learners that have caught up."""
    decided: int
    """Entries of its log that have happened here."""
    keys: int
    bytes: int
    checksum_index: int
    """The log index of the latest checksum. 0 means none."""
    checksum: int


class Host(Protocol):
    def set_cluster_id(self, cluster_id: str) -> None: ...

    def set_wrong_cluster(self, wrong: bool) -> None:
        """While this is set, clients' commands on keys are refused."""

    def is_connected(self, id: int) -> bool: ...

    def peer(self, id: int, address: str, port: int) -> None: ...

    def drop_peer(self, id: int) -> None: ...

    def tell(self, to: int, text: bytes) -> None:
        """to: 0 is everybody who is connected. May be lost; what arrives is in order."""

    def open_group(self, number: int, founders: Collection[int] = ()) -> None:
        """founders: all voters of a new group, the same for each. None: it exists. What is here of it is used. Raises
        OSError."""

    def skip_entry(self, number: int, index: int, term: int) -> None:
        """Ignore an entry of a group's log. Call it before the group is opened."""

    def exclude_member(self, number: int, id: int) -> None:
        """Make an open group ignore a member, as if it were down."""

    def drop_group(self, number: int) -> None:
        """What is here of it goes, open or not. REQUIRES: this node has no say in it any more."""

    @property
    def kept(self) -> list[int]:
        """Groups of which something is here, open or not."""

    def place(self, groups: Sequence[tuple[int, int, int, Collection[int]]]) -> None:
        """Who answers clients: group, first slot, last slot, nodes."""

    def share(self, nodes: Iterable[tuple[int, bool]]) -> None:
        """Who has the keys that can always be written: nodes, and whether they are to give theirs away."""

    def set_prefixes(self, policies: Collection[tuple[str, int, int, str]]) -> None:
        """Set how leaderless prefixes are served; see prefixes.py."""

    def stats(self) -> Mapping[str, int]:
        """Among them `available_keys`."""

    def groups(self) -> list[Member]: ...

    def change(self, number: int, voters: Collection[int], learners: Collection[int]) -> None:
        """Where it leads. Raises BlockingIOError: not now."""

    def transfer(self, number: int, to: int) -> None:
        """The same; another is to lead."""

    def checksum(self, number: int) -> None:
        """Make all replicas compute a checksum. Raises BlockingIOError if this node is not the leader or is busy."""

    def call(self, number: int, args: Sequence[bytes], answered: Callable[[bytes], object]) -> None:
        """A Redis command in this group; `answered` gets the reply as in RESP2."""

    @property
    def document(self) -> bytes | None:
        """Group 0's key `cluster`, as far as this node has got."""
