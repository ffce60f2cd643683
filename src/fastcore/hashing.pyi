"""Consistent hashing, keyed hashes and checksums.

Keys and node names are str or bytes. A str is hashed as UTF-8, so "a" and b"a" are equivalent. Results are the same on
every machine, in every process and in every version of this package.
"""

from collections.abc import Buffer, Iterable, Iterator, Mapping
from typing import Final, Self, final

__all__ = [
    "NODES_MAX",
    "Rendezvous",
    "crc16",
    "crc16_slot",
    "crc32c",
    "crc32c_mask",
    "crc32c_unmask",
    "hash64",
    "random_key",
    "siphash13",
]

NODES_MAX: Final[int]

_Node = str | bytes
_Nodes = Iterable[_Node] | Mapping[str, float] | Mapping[bytes, float] | Mapping[_Node, float]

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

@final
class Rendezvous:
    """Maps keys to nodes by rendezvous (highest random weight) hashing (Thaler and Ravishankar 1996).

    Shares match any positive weights exactly, replicas from `lookup_n` are spread evenly, and adding or removing a node
    moves only that node's keys. Lookups take O(nodes), which suits up to a few hundred nodes. They are thread-safe, and
    a failed change of the nodes has no effect.

    Args:
        nodes: An iterable of node names, or a mapping of names to positive weights.
        key: A 16-byte hash key. The default is fixed so that all machines agree. If lookup keys are untrusted, share
            one `random_key()` among the machines.
    """
    def __new__(cls, nodes: _Nodes = (), *, key: bytes = ...) -> Self: ...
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
        """Replace all nodes and weights."""
    def __len__(self) -> int: ...
    def __contains__(self, node: object, /) -> bool: ...
    def __iter__(self) -> Iterator[_Node]: ...
