"""Simple pure-Python reference implementations of the algorithms in fastcore.hashing."""

import math
from collections.abc import Iterator

MASK = 2**64 - 1


def siphash13(data: bytes, key: bytes = bytes(16)) -> int:
    k0, k1 = (int.from_bytes(key[i : i + 8], "little") for i in (0, 8))
    v0 = k0 ^ 0x736F6D6570736575
    v1 = k1 ^ 0x646F72616E646F6D
    v2 = k0 ^ 0x6C7967656E657261
    v3 = k1 ^ 0x7465646279746573

    def rotated(x: int, by: int) -> int:
        return (x << by | x >> (64 - by)) & MASK

    def sip_round() -> None:
        nonlocal v0, v1, v2, v3
        v0 = (v0 + v1) & MASK
        v2 = (v2 + v3) & MASK
        v1 = rotated(v1, 13) ^ v0
        v3 = rotated(v3, 16) ^ v2
        v0 = rotated(v0, 32)
        v2 = (v2 + v1) & MASK
        v0 = (v0 + v3) & MASK
        v1 = rotated(v1, 17) ^ v2
        v3 = rotated(v3, 21) ^ v0
        v2 = rotated(v2, 32)

    padded = data + bytes(-(len(data) + 1) % 8) + bytes([len(data) & 0xFF])
    for at in range(0, len(padded), 8):
        word = int.from_bytes(padded[at : at + 8], "little")
        v3 ^= word
        sip_round()
        v0 ^= word
    v2 ^= 0xFF
    for _ in range(3):
        sip_round()
    return v0 ^ v1 ^ v2 ^ v3


def mix(x: int) -> int:
    x = ((x ^ x >> 30) * 0xBF58476D1CE4E5B9) & MASK
    x = ((x ^ x >> 27) * 0x94D049BB133111EB) & MASK
    return x ^ x >> 31


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def crc16(data: bytes) -> int:
    crc = 0
    for byte in data:
        crc ^= byte << 8
        for _ in range(8):
            crc = (crc << 1 ^ (0x1021 if crc & 0x8000 else 0)) & 0xFFFF
    return crc


def slot(key: bytes) -> int:
    _, brace, rest = key.partition(b"{")
    tag, close, _ = rest.partition(b"}")
    return crc16(tag if brace and close and tag else key) % 16384


class Rendezvous:
    def __init__(self, nodes: dict[bytes, float]) -> None:
        self.nodes = nodes

    def nodes_for(self, key: bytes) -> list[bytes]:
        def score(name: bytes) -> float:
            draw = mix(siphash13(key) ^ siphash13(name))
            return -self.nodes[name] / math.log(((draw >> 11) + 0.5) * 2.0**-53)

        return sorted(self.nodes, key=score, reverse=True)


class Maglev:
    def __init__(self, nodes: dict[bytes, int], size: int) -> None:
        self.size = size
        self.table = [None] * size
        self.rest = Rendezvous(nodes)
        names = sorted(nodes, key=siphash13)
        preferences = {name: self.preferences(siphash13(name)) for name in names}
        credit = dict.fromkeys(names, 0)
        heaviest = max(nodes.values(), default=0)
        left = size if nodes else 0
        while left:
            for name in names:
                credit[name] += nodes[name]
                if credit[name] >= heaviest and left:
                    credit[name] -= heaviest
                    self.table[next(slot for slot in preferences[name] if self.table[slot] is None)] = name
                    left -= 1

    def preferences(self, number: int) -> Iterator[int]:
        offset = mix(number) % self.size
        skip = mix(number ^ MASK) % (self.size - 1) + 1
        return ((offset + i * skip) % self.size for i in range(self.size))

    def nodes_for(self, key: bytes) -> list[bytes]:
        first = self.table[mix(siphash13(key)) % self.size]
        return [first, *(name for name in self.rest.nodes_for(key) if name != first)] if first is not None else []
