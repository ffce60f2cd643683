"""Tests for fastcore.hashing: published test vectors, golden placements and invalid input."""

import collections
import itertools
import math
import subprocess
import sys
import threading

import pytest

from fastcore import hashing
from fastcore.hashing import (
    Rendezvous,
    crc16,
    crc16_slot,
    crc32c,
    crc32c_mask,
    crc32c_unmask,
    hash64,
    random_key,
    siphash13,
)
from tests.support.endurance import NOT_SANITIZED, resident_bytes
from tests.support.models import hashing as model
from tests.toolkit.support.balancer import Balancer

NODES = ["10.0.0.1:6379", "10.0.0.2:6379", "10.0.0.3:6379", "10.0.0.4:6379", "10.0.0.5:6379"]
WEIGHTED = {"small": 1, "middle": 2, "large": 5}


# Hashes and checksums


def test_siphash_matches_cpython():
    """With PYTHONHASHSEED=0, CPython hashes bytes with SipHash-1-3 and an all-zero key."""
    texts = [bytes(range(7, 7 + n)) for n in range(1, 40)]
    script = f"import sys; print(sys.hash_info.algorithm, *(hash(t) % 2**64 for t in {texts!r}))"
    done = subprocess.run([sys.executable, "-c", script], env={"PYTHONHASHSEED": "0"}, capture_output=True, check=True)
    algorithm, *reference = done.stdout.split()
    if algorithm != b"siphash13":
        pytest.skip("this Python does not use SipHash-1-3")
    assert [siphash13(text) for text in texts] == list(map(int, reference))


def test_siphash_result_changes_with_the_secret_key_and_with_the_input_length():
    assert siphash13(b"a", b"k" * 16) != siphash13(b"a", b"l" * 16)
    assert len({siphash13(bytes(n)) for n in range(100)}) == 100
    assert siphash13(memoryview(b"xay")[1:2]) == siphash13(bytearray(b"a")) == hash64(b"a") == model.siphash13(b"a")
    with pytest.raises(ValueError, match="must be 16 bytes, not 3"):
        siphash13(b"a", b"key")
    with pytest.raises(TypeError):
        siphash13("a")
    assert len(random_key()) == 16
    assert random_key() != random_key()


RFC_3720 = {
    bytes(32): 0x8A9136AA,
    b"\xff" * 32: 0x62A8AB43,
    bytes(range(32)): 0x46DD794E,
    bytes(range(31, -1, -1)): 0x113FDB5C,
    bytes.fromhex("01c00000000000000000000000000000140000000000040000000014000000182800000000000000"
                  "0200000000000000"): 0xD9963A56,
    b"123456789": 0xE3069283,
    b"": 0,
}  # fmt: skip


@pytest.mark.parametrize(("data", "value"), RFC_3720.items())
def test_crc32c_matches_rfc_3720_vectors(data, value):
    assert crc32c(data) == value
    assert crc32c(data[7:], crc32c(data[:7])) == value
    assert crc32c_unmask(crc32c_mask(value)) == value != crc32c_mask(value)


def test_crc32c_accepts_large_contiguous_buffers():
    big = bytes(range(256)) * 8192
    assert len(big) > 1 << 20
    assert crc32c(big) == crc32c(memoryview(big)) == crc32c(big[1_000_000:], crc32c(bytearray(big[:1_000_000])))
    with pytest.raises(BufferError):
        crc32c(memoryview(big)[::2])
    for wrong in (-1, 1 << 32):
        with pytest.raises(OverflowError):
            crc32c(b"", wrong)
    with pytest.raises(TypeError):
        crc32c("text")


def test_crc16_slot_matches_redis_cluster():
    """The expected values come from the Redis Cluster specification and from CLUSTER KEYSLOT."""
    assert crc16(b"123456789") == crc16(b"56789", crc16(b"1234")) == 0x31C3
    assert [crc16_slot(key) for key in ("", "foo", "somekey", "foo{hash_tag}")] == [0, 12182, 11058, 2515]
    assert crc16_slot("{user1000}.following") == crc16_slot(b"{user1000}.followers") == crc16_slot("user1000")
    assert crc16_slot("foo{}{bar}") == crc16(b"foo{}{bar}") % 16384
    assert crc16_slot("foo{{bar}}zap") == crc16_slot("{bar")
    assert crc16_slot(bytearray(b"foo{bar}{zap}")) == crc16_slot("bar")
    with pytest.raises(TypeError):
        crc16_slot(5)


# Key placement


LONG = "a longer key that fills several words of the hash"
# The indexes in NODES of each key's first two nodes. These must never change, or users' data would be misplaced.
GOLDEN = {"": [2, 3], "a": [3, 0], "user:42": [3, 2], "{tag}x": [3, 2], "grün": [1, 0], LONG: [3, 1]}


def test_key_placement_matches_golden_values():
    placement = Rendezvous(NODES)
    assert {key: [NODES.index(n) for n in placement.lookup_n(key, 2)] for key in GOLDEN} == GOLDEN


def test_siphash_matches_golden_values():
    assert siphash13(b"fastcore") == 0x653F1924AF881D8C
    assert siphash13(b"fastcore", bytes(range(16))) == 0x3D22BC76726243D6


def test_node_order_does_not_affect_placement():
    keys = [f"k{i}" for i in range(500)]
    one = Rendezvous(NODES)
    other = Rendezvous(NODES[::-1])
    same = [one.lookup_n(key, 3) == other.lookup_n(key, 3) for key in keys]
    assert all(same)


def test_keys_and_node_names_accept_str_and_arbitrary_bytes():
    placement = Rendezvous([b"\xff\x00", "grün", ""])
    assert set(placement) == {b"\xff\x00", "grün", ""}
    assert placement.lookup("grün") == placement.lookup("grün".encode()) == placement.lookup(bytearray("grün".encode()))
    assert "grün".encode() in placement
    assert b"\xff" not in placement
    assert 5 not in placement
    with pytest.raises(UnicodeEncodeError):
        placement.lookup("\ud800")
    for wrong in (None, 5, ["a"]):
        with pytest.raises(TypeError):
            placement.lookup(wrong)
    assert placement.lookup_n("", 99) == placement.lookup_n(b"", 3)


def test_lookup_without_nodes_raises():
    placement = Rendezvous([])
    with pytest.raises(LookupError, match="no nodes"):
        placement.lookup("a")
    assert placement.lookup_n("a", 3) == []
    assert placement.nodes == {}
    assert len(placement) == 0
    placement.add("a")
    assert placement.lookup("x") == "a"
    assert placement.lookup_n("x", 0) == []
    placement.remove("a")
    assert placement.lookup_n("a", 3) == []


def test_looking_up_n_nodes_returns_the_first_n_of_the_keys_preference_list():
    names = [f"n{i}" for i in range(100)]
    placement = Rendezvous(names)
    found = placement.lookup_n("key", 100)
    assert sorted(found) == sorted(names)
    for n in (1, 15, 16, 17, 99):
        assert placement.lookup_n("key", n) == found[:n]
    assert found[0] == placement.lookup("key")


def test_failure_to_add_or_remove_a_node_leaves_key_placement_unchanged():
    placement = Rendezvous(["a", "b"])
    placement.add("c")
    assert placement.nodes == {"a": 1, "b": 1, "c": 1}
    for call, error in [
        (lambda: placement.add("a"), ValueError),
        (lambda: placement.add(b"a"), ValueError),
        (lambda: placement.remove("x"), KeyError),
        (lambda: placement.add(5), TypeError),
        (lambda: placement.add("d", 0), ValueError),
        (lambda: placement.add("d", -1), ValueError),
        (lambda: placement.add("d", math.nan), ValueError),
        (lambda: placement.add("d", math.inf), ValueError),
        (lambda: placement.add("d", "heavy"), TypeError),
        (lambda: placement.replace(["x", b"x"]), ValueError),
        (lambda: placement.replace(5), TypeError),
        (lambda: placement.lookup_n("k", -1), ValueError),
    ]:
        before = [placement.lookup_n(f"k{i}", 3) for i in range(50)]
        with pytest.raises(error):
            call()
        assert [placement.lookup_n(f"k{i}", 3) for i in range(50)] == before
        assert set(placement.nodes) == {"a", "b", "c"}
    placement.replace(["c", "d"])
    assert {placement.lookup(f"k{i}") for i in range(100)} == {"c", "d"}
    assert repr(placement) == f"<fastcore.hashing.{type(placement).__name__} of 2 nodes>"


def test_out_of_range_arguments_raise_descriptive_errors():
    for match, call in [
        ("nodes must be at most 65534, not 65535", lambda: Rendezvous(map(str, range(65535)))),
        ("too large for a float", lambda: Rendezvous({"a": 1e308, "b": 1e308})),
        ("must be 16 bytes, not 5", lambda: Rendezvous(key=b"short")),
        ("duplicate node", lambda: Rendezvous(["a", "a"])),
    ]:
        with pytest.raises(ValueError, match=match):
            call()
    assert Rendezvous({"a": 0.25, "b": 1e300}).lookup("k") == "b"
    assert len(Rendezvous(map(str, range(65534)))) == hashing.NODES_MAX


def test_different_hash_seed_maps_keys_to_different_nodes():
    keys = [f"k{i}" for i in range(200)]
    one = Rendezvous(NODES)
    other = Rendezvous(NODES, key=bytes(range(16)))
    assert [one.lookup(key) for key in keys] != [other.lookup(key) for key in keys]


def test_consistent_hash_load_balancer_agrees_with_the_maglev_model():
    names = sorted(NODES, key=lambda name: hash64(name.encode()))
    encoded = [name.encode() for name in names]
    balancer = Balancer("consistent_hash", dict.fromkeys(names, 1))
    table = model.Maglev(dict.fromkeys(encoded, 1), 65537)
    for i in range(2000):
        first, second, *_ = table.nodes_for(b"k%d" % i)
        assert encoded[balancer.pick(key_hash=hash64(b"k%d" % i))] == first
        without = 31 & ~(1 << encoded.index(first))
        assert encoded[balancer.pick(key_hash=hash64(b"k%d" % i), available=without)] == second


def test_table_is_not_corrupted_if_user_code_changes_its_nodes_in_the_middle_of_a_call():
    placement = Rendezvous(["a", "b"])

    class Weight:
        def __float__(self):
            placement.replace(["z"])
            return 3.0

    placement.replace({"a": Weight(), "b": 1})
    assert placement.nodes == {"a": 3, "b": 1}
    assert {placement.lookup(f"k{i}") for i in range(100)} == {"a", "b"}


def test_lookups_are_thread_safe_during_node_changes():
    placement = Rendezvous(NODES)
    stop = threading.Event()
    wrong = []

    def look_up_repeatedly():
        while not stop.is_set():
            wrong.extend(node for node in placement.lookup_n("key", 2) if node not in NODES)

    threads = [threading.Thread(target=look_up_repeatedly) for _ in range(2)]
    for thread in threads:
        thread.start()
    for _ in range(200):
        placement.remove(NODES[0])
        placement.add(NODES[0])
    stop.set()
    for thread in threads:
        thread.join()
    assert wrong == []


# Key distribution


def test_nodes_receive_keys_in_proportion_to_their_weights():
    placement = Rendezvous(WEIGHTED)
    counts = collections.Counter(placement.lookup(f"key {i}") for i in range(20_000))
    for name, weight in WEIGHTED.items():
        assert abs(counts[name] - 20_000 * weight / 8) < 5 * (20_000 * weight / 8) ** 0.5


@NOT_SANITIZED
def test_operations_do_not_leak_memory():
    def work():
        placement = Rendezvous(NODES)
        placement.add("x")
        placement.lookup_n("k", 20)
        with pytest.raises(ValueError, match="already exists"):
            placement.add("x")
        placement.remove("x")

    for _ in range(50):
        work()
    before = resident_bytes()
    for _ in itertools.repeat(None, 300):
        work()
    assert resident_bytes() - before < 2 << 20
