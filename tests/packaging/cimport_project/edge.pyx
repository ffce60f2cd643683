"""A small edge server's inner loop, written against the toolkit's cdef classes and not its Python methods."""

from libc.stdint cimport uint32_t

from fastcore.hashing cimport Rendezvous, crc, fc_hash_key, key_of, keyed
from fastcore.http cimport FC_BODY_LENGTH, Request
from fastcore.metrics cimport Counter, Metrics
from fastcore.reactor cimport Reactor
from fastcore.shm cimport Region

from fastcore.http import RequestParser


cdef class Edge:
    """Counts requests in shared memory and selects the node that serves each."""

    cdef readonly Region region
    cdef Metrics metrics
    cdef Counter requests
    cdef Rendezvous nodes
    cdef char *marks
    cdef object parser

    def __cinit__(self, nodes):
        self.region = Region()
        self.metrics = Metrics(self.region)
        self.requests = self.metrics.counter("requests", "seen by the edge")
        self.nodes = Rendezvous(nodes)
        self.parser = RequestParser()
        # A raw pointer into the shared region, with one byte per node. Taking it pins the region permanently.
        self.marks = self.region.address("marks", 64, 64)

    def serve(self, bytes data):
        """Return the node, content length and header checksum of the request in `data`."""
        cdef Request request = self.parser.parse_head(data)
        cdef uint32_t number
        cdef bytes path = request.part(request.head.path)
        number = self.nodes.find(path, len(path))
        self.marks[number] += 1
        # Fields that a .pxd declares, such as a counter's cell, can be accessed directly.
        self.metrics.row()[self.requests.cell] += 1
        length = request.head.content_length if request.head.framing == FC_BODY_LENGTH else None
        return self.nodes.names[number], length, crc(0, data, request.head_bytes)

    def marked(self):
        return [self.marks[i] for i in range(len(self.nodes))]

    def counted(self):
        return self.requests.value


def run_iterations(Reactor reactor, int n):
    """Run `n` iterations of the reactor through its C API, and return the number of events handled."""
    cdef int handled = 0, i
    for i in range(n):
        handled += reactor.run_once(0)
    return handled


def siphash(bytes data, bytes key):
    cdef fc_hash_key words = key_of(key)
    return keyed(&words, data, len(data))
