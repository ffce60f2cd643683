"""Exercises the compiled `edge` module for test_cimport.py, and prints "ok" on success."""

import sys

import edge

from fastcore.hashing import Rendezvous, crc32c, siphash13
from fastcore.reactor import Reactor

HEAD = b"POST /files/7?x=1 HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\n"

nodes = ["one", "two", "three"]
server = edge.Edge(nodes)
node, length, checksum = server.serve(HEAD + b"abc")
assert node == Rendezvous(nodes).lookup("/files/7")
assert (length, checksum) == (3, crc32c(HEAD))
assert server.serve(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")[1] is None
assert sum(server.marked()) == server.counted() == 2
assert server.region.section("marks").tobytes()[: len(nodes)] == bytes(server.marked())

reactor = Reactor()
fired = []
reactor.call_later(0, fired.append, 1)
while not fired:
    edge.run_iterations(reactor, 10)

assert edge.siphash(b"data", bytes(range(16))) == siphash13(b"data", bytes(range(16)))
try:
    edge.siphash(b"data", b"short")
except ValueError:
    print("ok", sys.modules["fastcore"].__file__)
