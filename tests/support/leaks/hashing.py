from contextlib import suppress

from fastcore.hashing import Rendezvous, crc16_slot, crc32c, hash64, random_key
from tests.support.leaks.registry import operation

NODES = {f"10.0.0.{i}:80": 1 for i in range(20)}
RENDEZVOUS = Rendezvous(NODES)


@operation("hashes and checksums")
def hashes() -> None:
    hash64(b"some bytes")
    crc32c(bytearray(b"more"), 5)
    crc16_slot("{tag}key")
    random_key()
    for wrong in ("text", 5):
        with suppress(TypeError):
            crc32c(wrong)
    with suppress(ValueError):
        hash64(b"", b"short")


@operation("lookup and lookup_n")
def lookup() -> None:
    RENDEZVOUS.lookup("key")
    RENDEZVOUS.lookup_n(b"key", 3)
    RENDEZVOUS.lookup_n(bytearray(b"key"), 20)
    with suppress(TypeError):
        RENDEZVOUS.lookup(None)


@operation("add and remove nodes", weight=200)
def changes() -> None:
    RENDEZVOUS.add("new")
    with suppress(ValueError):
        RENDEZVOUS.add("new")
    with suppress(ValueError):
        RENDEZVOUS.add("worse", -1)
    RENDEZVOUS.remove("new")
    with suppress(KeyError):
        RENDEZVOUS.remove("new")


@operation("placements", weight=200)
def create() -> None:
    Rendezvous(NODES)
    with suppress(ValueError):
        Rendezvous({"a": -1})
