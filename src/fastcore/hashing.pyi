"""Consistent hashing, keyed hashes and checksums.

Keys and node names are str or bytes. A str is hashed as UTF-8, so "a" and b"a" are equivalent. Results are the same on
every machine, in every process and in every version of this package.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple, Self, final

from typing_extensions import Buffer, disjoint_base

__all__ = [
    "NODES_MAX",
    "POINTS_MAX",
    "SLOTS",
    "BoundedLoad",
    "Jump",
    "Maglev",
    "Placement",
    "PlacementStats",
    "Rendezvous",
    "Ring",
    "crc16",
    "crc16_slot",
    "crc32c",
    "crc32c_mask",
    "crc32c_unmask",
    "hash64",
    "jump_hash",
    "random_key",
    "siphash13",
]

NODES_MAX: Final[int]
POINTS_MAX: Final[int]
SLOTS: Final[int]

_Node = str | bytes
_Nodes = Iterable[_Node] | Mapping[str, float] | Mapping[bytes, float] | Mapping[_Node, float]

class PlacementStats(NamedTuple):
    """The size and balance of a Placement.

    Attributes:
        nodes: Number of nodes.
        points: Number of ring points or Maglev slots, or 0 for other algorithms.
        bytes: Size of the lookup table.
        lowest: Smallest ratio of a node's actual share of keys to its share by weight. 1.0 is ideal.
        highest: Largest such ratio.
    """

    nodes: int
    points: int
    bytes: int
    lowest: float
    highest: float

def random_key() -> bytes:
    """Return a secure random 16-byte hash key, for tables whose keys come from untrusted input."""

def siphash13(data: Buffer, key: bytes = ...) -> int:
    """Return the 64-bit SipHash-1-3 of a bytes-like object. CPython uses the same function to hash bytes.

    With a secret `key` from `random_key()`, the hash resists hash-flooding attacks.

    Raises:
        ValueError: `key` is not 16 bytes long.
    """

def hash64(data: Buffer, key: bytes = ...) -> int:
    """Return the 64-bit SipHash-1-3 of a bytes-like object. CPython uses the same function to hash bytes.

    With a secret `key` from `random_key()`, the hash resists hash-flooding attacks.

    Raises:
        ValueError: `key` is not 16 bytes long.
    """

def crc32c(data: Buffer, value: int = 0) -> int:
    """Return the CRC-32C (Castagnoli, RFC 3720) of a bytes-like object, continuing from the checksum `value`."""

def crc32c_mask(value: int) -> int:
    """Return a reversibly scrambled form of a CRC for storage, as LevelDB does. `crc32c_unmask` reverses it.

    Stored CRCs are masked because a CRC is weak over data that itself contains plain CRCs.
    """

def crc32c_unmask(value: int) -> int:
    """Recover the original checksum from the result of `crc32c_mask`."""

def crc16(data: Buffer, value: int = 0) -> int:
    """Return the CRC-16/XMODEM of a bytes-like object, continuing from the checksum `value`."""

def crc16_slot(key: str | Buffer) -> int:
    """Return the Redis Cluster hash slot of `key`, from 0 to 16383.

    If the key has a non-empty hash tag (the bytes between the first '{' and the next '}'), only the tag is hashed.
    """

def jump_hash(key: int, buckets: int) -> int:
    """Map an int to a bucket in `range(buckets)` with jump consistent hashing (Lamping and Veach 2014).

    Args:
        key: Only the low 64 bits are used. For bytes, pass `hash64(data)` or use the Jump class.
        buckets: Number of buckets, from 1 to 2**31.
    """

@disjoint_base
class Placement:
    """Abstract base class for mapping keys to nodes. Use Ring, Rendezvous, Maglev or Jump.

    Changing the nodes rebuilds the lookup table and replaces it atomically, so a failed change has no effect. Lookups
    are thread-safe.

    Args:
        nodes: An iterable of node names, or a mapping of names to positive weights. Nodes receive keys in proportion to
            their weights.
        key: A 16-byte hash key. The default is fixed so that all machines agree. If lookup keys are untrusted, share
            one `random_key()` among the machines.
    """
    def __new__(cls, *args: object, **kwargs: object) -> Self: ...
    @property
    def version(self) -> int: ...
    @property
    def nodes(self) -> dict[_Node, float]:
        """A new dict that maps each node to its weight, in insertion order."""
    def lookup(self, key: str | Buffer) -> _Node:
        """Return the node that owns `key`. Raises LookupError if there are no nodes."""
    def lookup_n(self, key: str | Buffer, n: int) -> list[_Node]:
        """Return up to `n` distinct nodes for `key`, for example to place replicas. The first is `lookup(key)`."""
    def add(self, node: _Node, weight: float = 1) -> None:
        """Add a node. Raises ValueError if it already exists."""
    def remove(self, node: _Node) -> None:
        """Remove a node. Raises KeyError if it does not exist."""
    def replace(self, nodes: _Nodes) -> None:
        """Replace all nodes and weights, rebuilding the lookup table only once."""
    def shares(self) -> dict[_Node, float]:
        """Return a dict that maps each node to the fraction of the key space that it owns."""
    def stats(self) -> PlacementStats:
        """Return a PlacementStats with the size of the lookup table and how evenly it spreads keys over the nodes."""
    def distribution(self, keys: Iterable[str | Buffer]) -> dict[_Node, int]:
        """Return a dict that maps each node to the number of `keys` that it owns.

        Raises:
            RuntimeError: The nodes changed during iteration.
        """
    def __len__(self) -> int: ...
    def __contains__(self, node: object, /) -> bool: ...
    def __iter__(self) -> Iterator[_Node]: ...

@final
class Ring(Placement):
    """Consistent hashing on a ring with virtual nodes. Adding or removing a node moves only that node's keys.

    Args:
        nodes: Node names, or a mapping of names to integer weights.
        points: Virtual nodes per unit of weight. The relative error of a node's share is about 1 / sqrt(points). The
            total must not exceed POINTS_MAX.
        ketama: Place keys with MD5 as libketama, uhashring, pylibmc and twemproxy do. Use the same node names as those
            clients ("10.0.0.1:11211"). `points` and `key` are ignored.
        key: A 16-byte hash key. See Placement.
    """
    def __new__(cls, nodes: _Nodes = (), *, points: int = 160, ketama: bool = False, key: bytes = ...) -> Ring: ...
    def ring_points(self) -> list[tuple[int, _Node]]:
        """Return all virtual nodes as sorted (position, node) pairs. Positions have 64 bits, or 32 with ketama."""

@final
class Rendezvous(Placement):
    """Rendezvous (highest random weight) hashing. See Placement for the arguments.

    Shares match any positive weights exactly, replicas from `lookup_n` are spread evenly, and adding or removing a node
    moves only that node's keys. Lookups take O(nodes), which suits up to a few hundred nodes.
    """
    def __new__(cls, nodes: _Nodes = (), *, key: bytes = ...) -> Rendezvous: ...

@final
class Maglev(Placement):
    """Maglev hashing: O(1) table lookups, with shares accurate to about 1%.

    Adding or removing a node takes milliseconds and moves that node's keys plus up to about 1% of the others.
    `lookup_n` selects additional nodes by rendezvous hashing.

    Args:
        nodes: Node names, or a mapping of names to integer weights up to 65,535.
        slots: Table size. It must be prime and should be at least 100 per node. A different size moves every key.
        key: A 16-byte hash key. See Placement.
    """
    def __new__(cls, nodes: _Nodes = (), *, slots: int = ..., key: bytes = ...) -> Maglev: ...

@final
class Jump(Placement):
    """Jump consistent hashing over an ordered list of nodes. It gives equal shares and needs no table.

    Weights are not supported. `add` appends a node and moves keys only to that node. Only the last node can be removed,
    because removing another would move keys between the remaining nodes.
    """
    def __new__(cls, nodes: _Nodes = (), *, key: bytes = ...) -> Jump: ...

@final
class BoundedLoad:
    """Consistent hashing with bounded loads (Mirrokni et al. 2018).

    `acquire(key)` returns the key's node, or its next choice if that node already has `factor` times its share of the
    total load. Call `release(node)` when the work is done.

    Args:
        placement: A Ring, Maglev or Rendezvous. Its nodes may change at any time. The load of a removed node can still
            be released but no longer counts toward the total.
        factor: Maximum ratio of a node's load to its fair share, at least 1. With 1, loads are balanced exactly. With
            1.25, most keys stay on their preferred node.
    """
    def __new__(cls, placement: Placement, factor: float = 1.25) -> BoundedLoad: ...
    @property
    def placement(self) -> Placement: ...
    @property
    def factor(self) -> float:
        """How far a node's load may exceed its weighted share of the total load. For example, 1.25 allows 25% more."""
    @property
    def total(self) -> int:
        """The sum of the loads of all current nodes. A node's load is its number of unreleased `acquire` calls."""
    def lookup(self, key: str | Buffer) -> _Node:
        """Return the node that `acquire(key)` would choose, without changing its load."""
    def acquire(self, key: str | Buffer) -> _Node:
        """Return the node that should handle `key`, and add 1 to that node's load until `release` is called.

        Raises LookupError if there are no nodes.
        """
    def release(self, node: _Node) -> None:
        """Report that one unit of work that `acquire` assigned to `node` has finished, decrementing the node's load.

        Raises:
            KeyError: The node is unknown.
            ValueError: The node's load is already 0.
        """
    def capacity(self, node: _Node) -> int:
        """Return the load (number of unreleased `acquire` calls) at which the next `acquire` would skip `node`.

        The limit is ceil(factor * (total load + 1) * node weight / sum of all weights).
        """
    def load(self, node: _Node) -> int:
        """Return how often `node` was acquired and not yet released. Raises KeyError for an unknown node."""
    def loads(self) -> dict[_Node, int]:
        """Return a dict that maps each node to its load, which is its number of unreleased `acquire` calls."""
