"""Consistent hashing, keyed hashes and checksums.

Keys and node names are str or bytes. A str is hashed as UTF-8, so "a" and b"a" are equivalent. Results are the same on
every machine, in every process and in every version of this package.
"""

import os
import struct
from collections.abc import Mapping
from functools import partial
from libc.math cimport isfinite
from libc.stdlib cimport free, malloc

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8AndSize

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

NODES_MAX = 65534


include "hashing_functions.pxi"


cdef bytes encoded_name(node):
    if isinstance(node, str):
        return (<str>node).encode()
    if isinstance(node, bytes):
        return bytes(node)
    raise TypeError(f"a node name must be str or bytes, not {type(node).__name__}")


cdef dict collect_nodes(nodes):
    """Convert an iterable of node names, or a mapping of names to weights, to {encoded name: (name, weight)}."""
    found = {}
    for node, weight in nodes.items() if isinstance(nodes, Mapping) else [(node, 1) for node in nodes]:
        name = encoded_name(node)
        if name in found:
            raise ValueError(f"duplicate node {node!r}")
        found[name] = (node, weight)
    return found


@cython.final
cdef class Rendezvous:
    """Rendezvous(nodes=(), *, key=...)\n--\n
    Maps keys to nodes by rendezvous (highest random weight) hashing (Thaler and Ravishankar 1996).

    Shares match any positive weights exactly, replicas from `lookup_n` are spread evenly, and adding or removing a node
    moves only that node's keys. Lookups take O(nodes), which suits up to a few hundred nodes. They are thread-safe, and
    a failed change of the nodes has no effect.

    Args:
        nodes: An iterable of node names, or a mapping of names to positive weights.
        key: A 16-byte hash key. The default is fixed so that all machines agree. If lookup keys are untrusted, share
            one `random_key()` among the machines.
    """

    def __cinit__(self, nodes=(), *, bytes key not None=bytes(16)):
        self.names = []
        self.by_encoded_name = {}
        self.key = key_of(key)
        self.put(collect_nodes(nodes))

    def __dealloc__(self):
        free(<void *>self.table.id)
        free(<void *>self.table.weight)

    cdef uint32_t find(self, const char *key, size_t n) noexcept nogil:
        return fc_rendezvous_find(&self.table, fc_hash(&self.key, key, n))

    cdef int put(self, dict nodes) except -1:
        """Replace all nodes. `nodes` maps each encoded name to (original name, weight)."""
        cdef uint32_t i = 0
        cdef uint32_t n = <uint32_t>len(nodes)
        cdef double weight
        cdef double total = 0
        cdef bint equal_weights = True
        cdef bytes name
        if len(nodes) > NODES_MAX:
            raise ValueError(f"the number of nodes must be at most {NODES_MAX}, not {len(nodes)}")
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        cdef double *weights = <double *>malloc((n + 1) * sizeof(double))
        cdef uint64_t *ids = <uint64_t *>malloc((n + 1) * sizeof(uint64_t))
        # The `finally` block frees the new arrays after an error, and the previous ones after success.
        cdef fc_rendezvous_nodes to_free = fc_rendezvous_nodes(id=ids, weight=weights, n=n, equal=True)
        try:
            if weights == NULL or ids == NULL:
                raise MemoryError
            checked = {}
            for name, (node, given_weight) in nodes.items():
                weight = given_weight
                if not (isfinite(weight) and weight > 0):
                    raise ValueError(f"the weight of {node!r} must be positive and finite, not {given_weight}")
                checked[name] = (node, weight)
                weights[i] = weight
                ids[i] = fc_hash(&self.key, PyBytes_AS_STRING(name), len(name))
                equal_weights = equal_weights and weight == weights[0]
                total += weight
                i += 1
            if not isfinite(total):
                raise ValueError("the sum of the weights is too large for a float")
            names = [node for node, given_weight in nodes.values()]
            # Freeing the previous names can run any code, so they are kept until the table agrees with the new ones.
            previous = self.names, self.by_encoded_name
            self.names = names
            self.by_encoded_name = checked
            to_free = self.table
            self.table = fc_rendezvous_nodes(ids, weights, n, equal_weights)
            del previous
        finally:
            free(<void *>to_free.id)
            free(<void *>to_free.weight)
        return 0

    cdef uint64_t hash_of(self, object key) except? 0:
        cdef Py_ssize_t size
        cdef const char *utf8
        if isinstance(key, str):
            utf8 = PyUnicode_AsUTF8AndSize(key, &size)
            return fc_hash(&self.key, utf8, size)
        if isinstance(key, bytes):
            return fc_hash(&self.key, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        return self.hash_of(bytes(memoryview(key)))

    def __reduce__(self):
        return partial(Rendezvous, key=struct.pack("<QQ", self.key.k0, self.key.k1)), (self.nodes,)

    def lookup(self, key):
        """Return the node that owns `key`. Raises LookupError if there are no nodes."""
        cdef uint64_t key_hash = self.hash_of(key)
        if self.table.n == 0:
            raise LookupError("cannot look up a key: consistent hashing has no nodes; add a node first")
        return self.names[fc_rendezvous_find(&self.table, key_hash)]

    def lookup_n(self, key, n):
        """Return up to `n` distinct nodes for `key`, for example to place replicas. The first is `lookup(key)`."""
        cdef uint64_t key_hash = self.hash_of(key)
        if n < 0:
            raise ValueError(f"the number of nodes to look up must be non-negative, not {n}")
        cdef uint32_t i
        cdef uint32_t limit = <uint32_t>min(n, self.table.n)
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        cdef fc_rendezvous_pick *picks = <fc_rendezvous_pick *>malloc((limit + 1) * sizeof(fc_rendezvous_pick))
        if picks == NULL:
            raise MemoryError
        try:
            names = self.names
            # The third argument is a node to exclude. `table.n` is not a valid index, so none is excluded.
            limit = fc_rendezvous_find_n(&self.table, key_hash, self.table.n, picks, limit)
            return [names[picks[i].node] for i in range(limit)]
        finally:
            free(picks)

    def add(self, node, weight=1):
        """Add a node. Raises ValueError if it already exists."""
        name = encoded_name(node)
        if name in self.by_encoded_name:
            raise ValueError(f"node {node!r} already exists")
        self.put({**self.by_encoded_name, name: (node, weight)})

    def remove(self, node):
        """Remove a node. Raises KeyError if it does not exist."""
        nodes = dict(self.by_encoded_name)
        if nodes.pop(encoded_name(node), None) is None:
            raise KeyError(node)
        self.put(nodes)

    def replace(self, nodes):
        """Replace all nodes and weights."""
        self.put(collect_nodes(nodes))

    @property
    def nodes(self):
        """A new dict that maps each node to its weight, in insertion order."""
        return dict(self.by_encoded_name.values())

    def __len__(self):
        return self.table.n

    def __contains__(self, node):
        return isinstance(node, (str, bytes)) and encoded_name(node) in self.by_encoded_name

    def __iter__(self):
        return iter(self.names)

    def __repr__(self):
        return f"<fastcore.hashing.Rendezvous of {self.table.n} nodes>"
