"""Property tests for fastcore.hashing, using the reference implementations in tests/support/models/hashing.py."""

import math

from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore.hashing import (
    BoundedLoad,
    Jump,
    Maglev,
    Rendezvous,
    Ring,
    crc16_slot,
    crc32c,
    crc32c_mask,
    crc32c_unmask,
    jump_hash,
    siphash13,
)
from tests.support.models import hashing as model
from tests.support.short_runs import runs

KEYS = [b"key %d" % i for i in range(3000)]
names = st.binary(max_size=12)
weighted = st.dictionaries(names, st.integers(1, 5), min_size=1, max_size=8)
KINDS = {
    "ring": (lambda nodes: Ring(nodes, points=20), lambda nodes: model.Ring(nodes, points=20)),
    "ketama": (lambda nodes: Ring(nodes, ketama=True), model.Ketama),
    "rendezvous": (Rendezvous, model.Rendezvous),
    "maglev": (lambda nodes: Maglev(nodes, slots=251), lambda nodes: model.Maglev(nodes, size=251)),
    "jump": (Jump, model.Jump),
}


@given(st.binary(max_size=300), st.binary(min_size=16, max_size=16), st.integers(0, 300))
def test_siphash_and_crc32c_match_model(data, key, cut):
    assert siphash13(data, key) == model.siphash13(data, key)
    assert crc32c(data) == model.crc32c(data) == crc32c(data[cut:], crc32c(data[:cut]))
    assert crc32c_unmask(crc32c_mask(crc32c(data))) == crc32c(data)


@given(st.text(alphabet="{}ab", max_size=12))
def test_crc16_slot_matches_model(key):
    assert crc16_slot(key) == crc16_slot(key.encode()) == model.slot(key.encode())


@given(st.integers(0, 2**64 - 1), st.integers(1, 100_000))
def test_jump_hash_matches_model(key, buckets):
    assert jump_hash(key, buckets) == model.jump(key, buckets)


@settings(max_examples=runs(150))
@given(st.sampled_from(sorted(KINDS)), weighted, st.lists(st.binary(max_size=40), min_size=1, max_size=20))
def test_key_placement_matches_model(kind, nodes, keys):
    if kind == "jump":
        nodes = dict.fromkeys(nodes, 1)
    placement, plain = (make(nodes) for make in KINDS[kind])
    for key in keys:
        expected = plain.nodes_for(key)
        assert placement.lookup(key) == expected[0]
        for n in (1, 2, len(nodes) + 1):
            assert placement.lookup_n(key, n) == expected[:n]


@settings(max_examples=runs(60))
@given(st.sampled_from(["ring", "rendezvous", "maglev", "jump"]), weighted, names, st.integers(1, 5))
def test_adding_node_moves_keys_only_to_new_node(kind, nodes, new, weight):
    """Maglev may also move a few keys between old nodes. Removing the node restores the original placement."""
    nodes.pop(new, None)
    if not nodes:
        return
    if kind == "jump":
        nodes, weight = dict.fromkeys(nodes, 1), 1
    make = (lambda given: Maglev(given)) if kind == "maglev" else KINDS[kind][0]
    placement = make(nodes)
    before = {key: placement.lookup(key) for key in KEYS}
    placement.add(new, weight)
    after = {key: placement.lookup(key) for key in KEYS}
    moved = sum(before[key] != after[key] != new for key in KEYS)
    assert moved <= (0.03 * len(KEYS) if kind == "maglev" else 0)
    taken = sum(node == new for node in after.values())
    due = len(KEYS) * placement.shares()[new]
    assert abs(taken - due) <= 6 * math.sqrt(due) + 3
    placement.remove(new)
    assert {key: placement.lookup(key) for key in KEYS} == before


@settings(max_examples=runs(60))
@given(st.sampled_from(["ring", "rendezvous"]), weighted, st.data())
def test_removing_node_preserves_order_of_remaining_replicas(kind, nodes, data):
    placement = KINDS[kind][0](nodes)
    removed = data.draw(st.sampled_from(sorted(nodes)))
    orders = {key: placement.lookup_n(key, len(nodes)) for key in KEYS[:200]}
    placement.remove(removed)
    for key, order in orders.items():
        assert placement.lookup_n(key, len(nodes)) == [node for node in order if node != removed]


@settings(max_examples=runs(60))
@given(
    st.sampled_from(["ring", "ketama", "rendezvous", "maglev"]),
    weighted,
    st.lists(st.integers(0, 3), min_size=1, max_size=120),
    st.sampled_from([1.0, 1.1, 1.25, 2.0]),
)
def test_bounded_load_hashing_picks_the_same_nodes_as_the_reference_model_and_overloads_none(kind, nodes, keys, factor):
    placement, plain = (make(nodes) for make in KINDS[kind])
    bounded, reference = BoundedLoad(placement, factor), model.Bounded(plain.nodes_for, nodes, factor)
    if len(placement.lookup_n(b"", 99)) < len(nodes):
        return  # Ketama assigns no points to nodes with very low weight, so they are unreachable.
    for count, key in enumerate(keys, 1):
        node = bounded.acquire(KEYS[key])
        assert node == reference.acquire(KEYS[key])
        assert bounded.load(node) <= math.ceil(factor * count * nodes[node] / sum(nodes.values()))
    assert bounded.loads() == reference.loads
    assert bounded.total == len(keys)


@settings(max_examples=runs(30))
@given(weighted, st.lists(st.tuples(st.sampled_from("+-arx"), names, st.integers(0, 3)), max_size=40))
def test_bounded_load_counts_stay_correct_across_node_changes(nodes, steps):
    ring = Ring(nodes, points=20)
    bounded, held = BoundedLoad(ring), {}
    for operation, name, number in steps:
        if operation == "+" and name not in ring:
            ring.add(name)
        elif operation == "-" and name in ring:
            ring.remove(name)
        elif operation == "a" and len(ring) > 0:
            node = bounded.acquire(KEYS[number])
            assert node in ring
            held[node] = held.get(node, 0) + 1
        elif operation == "r" and any(held.values()):
            node = sorted(node for node, count in held.items() if count)[0]
            bounded.release(node)
            held[node] -= 1
        assert bounded.loads() == {node: held.get(node, 0) for node in ring}
        assert bounded.total == sum(bounded.loads().values())
