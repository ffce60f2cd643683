"""Consistent hashing, keyed hashes and checksums.

Keys and node names are str or bytes. A str is hashed as UTF-8, so "a" and b"a" are equivalent. Results are the same on
every machine, in every process and in every version of this package.
"""

import os
import struct
from collections import namedtuple
from collections.abc import Mapping
from functools import partial
from libc.math cimport isfinite
from libc.stdlib cimport calloc, free, malloc

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8AndSize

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

NODES_MAX = FC_RING_NODES_MAX
POINTS_MAX = FC_RING_POINTS_MAX
SLOTS = FC_MAGLEV_SLOTS
cdef str NO_NODES_MESSAGE = "cannot look up a key: consistent hashing has no nodes; add a node first"

PlacementStats = namedtuple("PlacementStats", ["nodes", "points", "bytes", "lowest", "highest"], module=__name__)
PlacementStats.__doc__ = """The size and balance of a Placement.

Attributes:
    nodes: Number of nodes.
    points: Number of ring points or Maglev slots, or 0 for other algorithms.
    bytes: Size of the lookup table.
    lowest: Smallest ratio of a node's actual share of keys to its share by weight. 1.0 is ideal.
    highest: Largest such ratio.
"""


include "hashing_functions.pxi"


cdef bytes encoded_name(node):
    if isinstance(node, str):
        return (<str>node).encode()
    if isinstance(node, bytes):
        return bytes(node)
    raise TypeError(f"a node name must be str or bytes, not {type(node).__name__}")


cdef uint32_t index_of(dict index_by_name, node) except? 0:
    index = index_by_name.get(encoded_name(node))
    if index is None:
        raise KeyError(node)
    return index


cdef uint32_t integer_weight(double weight, str name, uint32_t limit) except 0:
    if not 1 <= weight <= limit or weight != <uint32_t>weight:
        raise ValueError(f"the weight of {name} is {weight}; it must be an integer between 1 and {limit}")
    return <uint32_t>weight


cdef bint all_equal(const double *weights, uint32_t n) noexcept:
    cdef uint32_t i
    for i in range(1, n):
        if weights[i] != weights[0]:
            return False
    return True


cdef class Placement:
    """Abstract base class for mapping keys to nodes. Use Ring, Rendezvous, Maglev or Jump.

    Changing the nodes rebuilds the lookup table and replaces it atomically, so a failed change has no effect. Lookups
    are thread-safe.

    Args:
        nodes: An iterable of node names, or a mapping of names to positive weights. Nodes receive keys in proportion to
            their weights.
        key: A 16-byte hash key. The default is fixed so that all machines agree. If lookup keys are untrusted, share
            one `random_key()` among the machines.
    """

    def __cinit__(self, *args, **kwargs):
        if type(self) is Placement:
            raise TypeError("Placement is abstract; use Ring, Rendezvous, Maglev or Jump")
        self.names = []
        self.index_by_name = {}

    def __dealloc__(self):
        free(self.ids)
        free(self.weights)

    cdef uint64_t position(self, const char *key, size_t n) noexcept nogil:
        return fc_hash(&self.key, key, n)

    cdef uint32_t find(self, uint64_t position, const fc_bounded *bounds) noexcept nogil:
        return self.count

    cdef uint32_t find_n(self, uint64_t position, uint32_t *out, uint32_t limit) except? 0:
        return 0

    cdef int measure(self, double *shares) except -1:
        cdef uint32_t i
        for i in range(self.count):
            shares[i] = self.weights[i] / self.weight_sum
        return 0

    cdef size_t points(self) noexcept:
        return 0

    cdef size_t table_bytes(self) noexcept:
        return self.count * (sizeof(uint64_t) + sizeof(double))

    cdef int build(self, list encoded, const double *weights, const uint64_t *ids, uint32_t n) except -1:
        return 0

    cdef int put(self, dict nodes) except -1:
        """Replace all nodes. `nodes` maps each encoded name to (original name, weight)."""
        cdef uint32_t i = 0, n = <uint32_t>len(nodes)
        cdef double weight, total = 0
        cdef bytes name
        if len(nodes) > NODES_MAX:
            raise ValueError(f"the number of nodes must be at most {NODES_MAX}, not {len(nodes)}")
        cdef double *weights = <double *>malloc((n + 1) * sizeof(double))
        cdef uint64_t *ids = <uint64_t *>malloc((n + 1) * sizeof(uint64_t))
        try:
            if weights == NULL or ids == NULL:
                raise MemoryError
            for name, (given, number) in nodes.items():
                weight = number
                if not (isfinite(weight) and weight > 0):
                    raise ValueError(f"the weight of {given!r} must be positive and finite, not {number}")
                weights[i] = weight
                ids[i] = fc_hash(&self.key, PyBytes_AS_STRING(name), len(name))
                total += weight
                i += 1
            if not isfinite(total):
                raise ValueError("the sum of the weights is too large for a float")
            names = [given for given, number in nodes.values()]
            index_by_name = dict(zip(nodes, range(n)))
            self.build(list(nodes), weights, ids, n)
            weights, self.weights = self.weights, weights
            ids, self.ids = self.ids, ids
            self.count = n
            self.weight_sum = total
            self.names = names
            self.index_by_name = index_by_name
            self.version += 1
        finally:
            free(weights)
            free(ids)
        return 0

    cdef uint64_t locate(self, object key) except? 0:
        cdef Py_ssize_t n
        cdef const char *p
        if isinstance(key, str):
            p = PyUnicode_AsUTF8AndSize(key, &n)
            return self.position(p, n)
        if isinstance(key, bytes):
            return self.position(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        return self.locate(bytes(memoryview(key)))

    def _collect(self, nodes):
        """Convert an iterable of node names, or a mapping of names to weights, to {encoded name: (name, weight)}."""
        found = {}
        for node, weight in nodes.items() if isinstance(nodes, Mapping) else [(node, 1) for node in nodes]:
            name = encoded_name(node)
            if name in found:
                raise ValueError(f"duplicate node {node!r}")
            found[name] = (node, weight)
        return found

    def _current(self):
        return {name: (self.names[i], self.weights[i]) for name, i in self.index_by_name.items()}

    def _options(self):
        """Return the constructor's keyword arguments."""
        return {"key": struct.pack("<QQ", self.key.k0, self.key.k1)}

    def __reduce__(self):
        return partial(type(self), **self._options()), (self.nodes,)

    def lookup(self, key):
        """Return the node that owns `key`. Raises LookupError if there are no nodes."""
        cdef uint32_t number = self.find(self.locate(key), NULL)
        if number >= self.count:
            raise LookupError(NO_NODES_MESSAGE)
        return self.names[number]

    def lookup_n(self, key, n):
        """Return up to `n` distinct nodes for `key`, for example to place replicas. The first is `lookup(key)`."""
        cdef uint64_t position = self.locate(key)
        if n < 0:
            raise ValueError(f"the number of nodes to look up must be non-negative, not {n}")
        cdef uint32_t i, found, limit = <uint32_t>min(n, self.count)
        cdef uint32_t[16] inline_buffer
        cdef uint32_t *numbers = inline_buffer
        if limit > 16:
            numbers = <uint32_t *>malloc(limit * sizeof(uint32_t))
            if numbers == NULL:
                raise MemoryError
        try:
            found = self.find_n(position, numbers, limit)
            return [self.names[numbers[i]] for i in range(found)]
        finally:
            if numbers != inline_buffer:
                free(numbers)

    def add(self, node, weight=1):
        """Add a node. Raises ValueError if it already exists."""
        nodes = self._current()
        name = encoded_name(node)
        if name in nodes:
            raise ValueError(f"node {node!r} already exists")
        nodes[name] = (node, weight)
        self.put(nodes)

    def remove(self, node):
        """Remove a node. Raises KeyError if it does not exist."""
        nodes = self._current()
        if nodes.pop(encoded_name(node), None) is None:
            raise KeyError(node)
        self.put(nodes)

    def replace(self, nodes):
        """Replace all nodes and weights, rebuilding the lookup table only once."""
        self.put(self._collect(nodes))

    @property
    def nodes(self):
        """A new dict that maps each node to its weight, in insertion order."""
        return {name: self.weights[i] for i, name in enumerate(self.names)}

    def __len__(self):
        return self.count

    def __contains__(self, node):
        return isinstance(node, (str, bytes)) and encoded_name(node) in self.index_by_name

    def __iter__(self):
        return iter(list(self.names))

    def shares(self):
        """Return a dict that maps each node to the fraction of the key space that it owns."""
        cdef uint32_t i
        cdef double *shares = <double *>calloc(self.count + 1, sizeof(double))
        if shares == NULL:
            raise MemoryError
        try:
            self.measure(shares)
            return {self.names[i]: shares[i] for i in range(self.count)}
        finally:
            free(shares)

    def stats(self):
        """Return a PlacementStats with the size of the lookup table and how evenly it spreads keys over the nodes."""
        ratios = [share * self.weight_sum / self.weights[i] for i, share in enumerate(self.shares().values())]
        return PlacementStats(
            self.count, self.points(), self.table_bytes(), min(ratios, default=1.0), max(ratios, default=1.0)
        )

    def distribution(self, keys):
        """Return a dict that maps each node to the number of `keys` that it owns.

        Raises:
            RuntimeError: The nodes changed during iteration.
        """
        cdef uint32_t number
        cdef uint64_t version = self.version
        cdef list counts = [0] * self.count
        for key in keys:
            number = self.find(self.locate(key), NULL)
            if self.version != version:
                raise RuntimeError("the set of nodes changed while distribution() was iterating over keys")
            if number >= self.count:
                raise LookupError(NO_NODES_MESSAGE)
            counts[number] += 1
        return dict(zip(self.names, counts))

    def __repr__(self):
        return f"<fastcore.hashing.{type(self).__name__} of {self.count} nodes>"


@cython.final
cdef class Ring(Placement):
    """Consistent hashing on a ring with virtual nodes. Adding or removing a node moves only that node's keys.

    Args:
        nodes: Node names, or a mapping of names to integer weights.
        points: Virtual nodes per unit of weight. The relative error of a node's share is about 1 / sqrt(points). The
            total must not exceed POINTS_MAX.
        ketama: Place keys with MD5 as libketama, uhashring, pylibmc and twemproxy do. Use the same node names as those
            clients ("10.0.0.1:11211"). `points` and `key` are ignored.
        key: A 16-byte hash key. See Placement.
    """

    def __cinit__(self, nodes=(), *, points=160, ketama=False, bytes key not None=bytes(16)):
        if not 1 <= points <= POINTS_MAX:
            raise ValueError(
                f"points (virtual nodes per unit of weight) must be between 1 and {POINTS_MAX}, not {points}"
            )
        collected = self._collect(nodes)
        self.key = key_of(key)
        self.options.placement = FC_RING_KETAMA if ketama else FC_RING_SIPHASH
        self.options.points = points
        self.options.key = self.key
        self.put(collected)

    def __dealloc__(self):
        fc_ring_free(self.ring)

    cdef int build(self, list encoded, const double *weights, const uint64_t *ids, uint32_t n) except -1:
        cdef uint32_t i
        cdef bytes name
        cdef fc_ring *ring
        cdef fc_ring_node *nodes = <fc_ring_node *>calloc(n + 1, sizeof(fc_ring_node))
        if nodes == NULL:
            raise MemoryError
        try:
            for i in range(n):
                name = encoded[i]
                if len(name) > FC_RING_NAME_MAX:
                    raise ValueError(f"node name has {len(name)} bytes; the maximum is {FC_RING_NAME_MAX}")
                nodes[i].name = fc_slice(PyBytes_AS_STRING(name), len(name))
                nodes[i].weight = integer_weight(weights[i], repr(name), 0x7FFFFFFF)
            points = fc_ring_points_for(&self.options, nodes, n)
            if points > POINTS_MAX:
                raise ValueError(
                    f"the ring would have {points} points; the maximum is {POINTS_MAX}. Reduce the node weights "
                    "or `points`, the number of virtual nodes per unit of weight"
                )
            ring = fc_ring_new(&self.options, nodes, n)
        finally:
            free(nodes)
        if ring == NULL:
            raise MemoryError
        fc_ring_free(self.ring)
        self.ring = ring
        return 0

    cdef uint64_t position(self, const char *key, size_t n) noexcept nogil:
        return fc_ring_position(self.ring, key, n)

    cdef uint32_t find(self, uint64_t position, const fc_bounded *bounds) noexcept nogil:
        cdef uint32_t number = fc_ring_find(self.ring, position, bounds)
        return number if number < self.count else self.count

    cdef uint32_t find_n(self, uint64_t position, uint32_t *out, uint32_t limit) except? 0:
        return fc_ring_find_n(self.ring, position, out, limit)

    cdef int measure(self, double *shares) except -1:
        fc_ring_shares(self.ring, shares)
        return 0

    cdef size_t points(self) noexcept:
        return fc_ring_points(self.ring)

    cdef size_t table_bytes(self) noexcept:
        return fc_ring_bytes(self.ring)

    def _options(self):
        ketama = self.options.placement == FC_RING_KETAMA
        return {**Placement._options(self), "points": self.options.points, "ketama": ketama}

    def ring_points(self):
        """Return all virtual nodes as sorted (position, node) pairs. Positions have 64 bits, or 32 with ketama."""
        cdef uint32_t i, number = 0
        cdef uint64_t position
        cdef int shift = 32 if self.options.placement == FC_RING_KETAMA else 0
        found = []
        for i in range(fc_ring_points(self.ring)):
            position = fc_ring_point(self.ring, i, &number)
            found.append((position >> shift, self.names[number]))
        return found


cdef uint32_t rank_nodes(const fc_rendezvous_nodes *nodes, uint64_t position, uint32_t excluded, uint32_t *out,
                      uint32_t limit) except? 0xFFFFFFFF:
    cdef uint32_t i, found
    cdef fc_rendezvous_pick[16] inline_buffer
    cdef fc_rendezvous_pick *picks = inline_buffer
    if limit > 16:
        picks = <fc_rendezvous_pick *>malloc(limit * sizeof(fc_rendezvous_pick))
        if picks == NULL:
            raise MemoryError
    found = fc_rendezvous_find_n(nodes, position, excluded, picks, limit)
    for i in range(found):
        out[i] = picks[i].node
    if picks != inline_buffer:
        free(picks)
    return found


@cython.final
cdef class Rendezvous(Placement):
    """Rendezvous (highest random weight) hashing. See Placement for the arguments.

    Shares match any positive weights exactly, replicas from `lookup_n` are spread evenly, and adding or removing a node
    moves only that node's keys. Lookups take O(nodes), which suits up to a few hundred nodes.
    """

    def __cinit__(self, nodes=(), *, bytes key not None=bytes(16)):
        collected = self._collect(nodes)
        self.key = key_of(key)
        self.put(collected)

    cdef int build(self, list encoded, const double *weights, const uint64_t *ids, uint32_t n) except -1:
        self.nodes_ = fc_rendezvous_nodes(ids, weights, n, all_equal(weights, n))
        return 0

    cdef uint32_t find(self, uint64_t position, const fc_bounded *bounds) noexcept nogil:
        return fc_rendezvous_find(&self.nodes_, position, bounds)

    cdef uint32_t find_n(self, uint64_t position, uint32_t *out, uint32_t limit) except? 0:
        return rank_nodes(&self.nodes_, position, self.count, out, limit)


@cython.final
cdef class Maglev(Placement):
    """Maglev hashing: O(1) table lookups, with shares accurate to about 1%.

    Adding or removing a node takes milliseconds and moves that node's keys plus up to about 1% of the others.
    `lookup_n` selects additional nodes by rendezvous hashing.

    Args:
        nodes: Node names, or a mapping of names to integer weights up to 65,535.
        slots: Table size. It must be prime and should be at least 100 per node. A different size moves every key.
        key: A 16-byte hash key. See Placement.
    """

    def __cinit__(self, nodes=(), *, slots=SLOTS, bytes key not None=bytes(16)):
        if not (0 < slots <= FC_MAGLEV_SLOTS_MAX and fc_maglev_size_ok(slots)):
            raise ValueError(f"slots must be a prime between 3 and {FC_MAGLEV_SLOTS_MAX}, not {slots}")
        collected = self._collect(nodes)
        self.key = key_of(key)
        self.size = slots
        self.put(collected)

    def __dealloc__(self):
        free(self.table)

    cdef int build(self, list encoded, const double *weights, const uint64_t *ids, uint32_t n) except -1:
        cdef uint32_t i
        cdef uint16_t *table = <uint16_t *>malloc(self.size * sizeof(uint16_t))
        cdef fc_maglev_node *nodes = <fc_maglev_node *>calloc(n + 1, sizeof(fc_maglev_node))
        # The table depends on the node order. Sort by ID so that the same set of nodes always yields the same table.
        cdef list order = sorted(range(n), key=[ids[i] for i in range(n)].__getitem__)
        try:
            if table == NULL or nodes == NULL:
                raise MemoryError
            for i in range(n):
                nodes[i].id = ids[<uint32_t>order[i]]
                nodes[i].weight = integer_weight(weights[<uint32_t>order[i]], repr(encoded[order[i]]), 65535)
            if fc_maglev_fill(table, self.size, nodes, n) != 0:
                raise MemoryError
            for i in range(self.size if n > 0 else 0):
                table[i] = <uint16_t><uint32_t>order[table[i]]
            table, self.table = self.table, table
        finally:
            free(nodes)
            free(table)
        self.fallback = fc_rendezvous_nodes(ids, weights, n, all_equal(weights, n))
        return 0

    cdef uint32_t find(self, uint64_t position, const fc_bounded *bounds) noexcept nogil:
        cdef uint32_t number = self.table[fc_maglev_slot(position, self.size)]
        if number == FC_MAGLEV_NONE:
            return self.count
        if bounds == NULL or fc_bounded_has_capacity(bounds, number):
            return number
        return fc_rendezvous_find(&self.fallback, position, bounds)

    cdef uint32_t find_n(self, uint64_t position, uint32_t *out, uint32_t limit) except? 0:
        if limit == 0:
            return 0
        out[0] = self.find(position, NULL)
        return 1 + rank_nodes(&self.fallback, position, out[0], out + 1, limit - 1)

    cdef int measure(self, double *shares) except -1:
        cdef uint32_t i
        for i in range(self.size if self.count > 0 else 0):
            shares[self.table[i]] += 1
        for i in range(self.count):
            shares[i] /= self.size
        return 0

    cdef size_t points(self) noexcept:
        return self.size

    cdef size_t table_bytes(self) noexcept:
        return self.size * sizeof(uint16_t)

    def _options(self):
        return {**Placement._options(self), "slots": self.size}


@cython.final
cdef class Jump(Placement):
    """Jump consistent hashing over an ordered list of nodes. It gives equal shares and needs no table.

    Weights are not supported. `add` appends a node and moves keys only to that node. Only the last node can be removed,
    because removing another would move keys between the remaining nodes.
    """

    def __cinit__(self, nodes=(), *, bytes key not None=bytes(16)):
        collected = self._collect(nodes)
        self.key = key_of(key)
        self.put(collected)

    cdef int build(self, list encoded, const double *weights, const uint64_t *ids, uint32_t n) except -1:
        cdef uint32_t i
        for i in range(n):
            if weights[i] != 1:
                raise ValueError(f"jump hashing does not support weights, but {encoded[i]!r} has weight {weights[i]}")
        return 0

    cdef uint32_t find(self, uint64_t position, const fc_bounded *bounds) noexcept nogil:
        return fc_jump(position, self.count) if self.count > 0 else 0

    cdef uint32_t find_n(self, uint64_t position, uint32_t *out, uint32_t limit) except? 0:
        return fc_jump_n(position, self.count, out, limit)

    cdef size_t table_bytes(self) noexcept:
        return 0

    def remove(self, node):
        """Remove `node`, which must be the most recently added node, because jump hashing cannot remove any other.

        Raises KeyError if `node` does not exist, and ValueError if it is not the most recent one.
        """
        if index_of(self.index_by_name, node) != self.count - 1:
            raise ValueError(f"{node!r} is not the last node; jump hashing can only remove the last node")
        Placement.remove(self, node)


# Consistent hashing with bounded loads

@cython.final
cdef class BoundedLoad:
    """Consistent hashing with bounded loads (Mirrokni et al. 2018).

    `acquire(key)` returns the key's node, or its next choice if that node already has `factor` times its share of the
    total load. Call `release(node)` when the work is done.

    Args:
        placement: A Ring, Maglev or Rendezvous. Its nodes may change at any time. The load of a removed node can still
            be released but no longer counts toward the total.
        factor: Maximum ratio of a node's load to its fair share, at least 1. With 1, loads are balanced exactly. With
            1.25, most keys stay on their preferred node.
    """

    def __cinit__(self, Placement placement not None, factor=1.25):
        cdef double c = factor
        if isinstance(placement, Jump):
            raise TypeError("BoundedLoad does not support Jump hashing; use Ring, Maglev or Rendezvous")
        if not (isfinite(c) and c >= 1):
            raise ValueError(f"the load factor must be finite and at least 1, not {factor}")
        self.bounds.factor = c
        self.index_by_name = {}
        self.removed_loads = {}
        self.placement = placement
        self.version = placement.version - 1

    def __dealloc__(self):
        free(self.bounds.load)

    cdef int sync_nodes(self) except -1:
        """Rebuild the per-node load counters if the set of nodes has changed since the last call."""
        cdef Placement placement = self.placement
        cdef uint64_t *loads
        cdef uint64_t total = 0
        if self.version == placement.version:
            return 0
        loads = <uint64_t *>calloc(placement.count + 1, sizeof(uint64_t))
        if loads == NULL:
            raise MemoryError
        held = dict(self.removed_loads)
        for name, i in self.index_by_name.items():
            if self.bounds.load[<uint32_t>i] > 0:
                held[name] = self.bounds.load[<uint32_t>i]
        for name, i in placement.index_by_name.items():
            loads[<uint32_t>i] = held.pop(name, 0)
            total += loads[<uint32_t>i]
        free(self.bounds.load)
        self.bounds.load = loads
        self.bounds.total = total
        self.bounds.weight = placement.weights
        self.bounds.weights = placement.weight_sum
        self.index_by_name = placement.index_by_name
        self.removed_loads = held
        self.version = placement.version
        return 0

    cdef uint32_t choose(self, object key) except? 0xFFFFFFFF:
        cdef uint64_t position = self.placement.locate(key)
        self.sync_nodes()
        cdef uint32_t number = self.placement.find(position, &self.bounds)
        if number >= self.placement.count:
            raise LookupError(NO_NODES_MESSAGE)
        return number

    def lookup(self, key):
        """Return the node that `acquire(key)` would choose, without changing its load."""
        return self.placement.names[self.choose(key)]

    def acquire(self, key):
        """Return the node that should handle `key`, and add 1 to that node's load until `release` is called.

        Raises LookupError if there are no nodes.
        """
        cdef uint32_t number = self.choose(key)
        fc_bounded_acquire(&self.bounds, number)
        return self.placement.names[number]

    def release(self, node):
        """Report that one unit of work that `acquire` assigned to `node` has finished, decrementing the node's load.

        Raises:
            KeyError: The node is unknown.
            ValueError: The node's load is already 0.
        """
        cdef uint32_t number
        self.sync_nodes()
        name = encoded_name(node)
        if name in self.removed_loads:
            self.removed_loads[name] -= 1
            if self.removed_loads[name] == 0:
                del self.removed_loads[name]
            return
        number = index_of(self.index_by_name, node)
        if self.bounds.load[number] == 0:
            raise ValueError(f"node {node!r} has no load to release: it was released more often than acquired")
        fc_bounded_release(&self.bounds, number)

    def capacity(self, node):
        """Return the load (number of unreleased `acquire` calls) at which the next `acquire` would skip `node`.

        The limit is ceil(factor * (total load + 1) * node weight / sum of all weights).
        """
        self.sync_nodes()
        return int(fc_bounded_capacity(&self.bounds, index_of(self.index_by_name, node)))

    def load(self, node):
        """Return how often `node` was acquired and not yet released. Raises KeyError for an unknown node."""
        self.sync_nodes()
        name = encoded_name(node)
        if name in self.removed_loads:
            return self.removed_loads[name]
        return self.bounds.load[index_of(self.index_by_name, node)]

    def loads(self):
        """Return a dict that maps each node to its load, which is its number of unreleased `acquire` calls."""
        self.sync_nodes()
        return {name: self.bounds.load[i] for i, name in enumerate(self.placement.names)}

    @property
    def factor(self):
        """How far a node's load may exceed its weighted share of the total load. For example, 1.25 allows 25% more."""
        return self.bounds.factor

    @property
    def total(self):
        """The sum of the loads of all current nodes. A node's load is its number of unreleased `acquire` calls."""
        self.sync_nodes()
        return self.bounds.total

    def __reduce__(self):
        loads = {encoded_name(node): load for node, load in self.loads().items() if load > 0}
        return _restore_bounded_load, (self.placement, self.bounds.factor, loads | self.removed_loads)

    def __repr__(self):
        return f"<fastcore.hashing.BoundedLoad of {self.total} over {self.placement!r}, factor {self.factor}>"


def _restore_bounded_load(placement, factor, loads):
    cdef BoundedLoad bounded = BoundedLoad(placement, factor)
    bounded.removed_loads = dict(loads)   # The first `sync_nodes` moves the loads of current nodes to their counters.
    return bounded
