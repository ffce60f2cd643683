"""Property tests for fastcore.hashing, using the reference implementations in tests/support/models/hashing.py."""

import math

from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore.hashing import Rendezvous, crc16_slot, crc32c, crc32c_mask, crc32c_unmask, siphash13
from tests.support.models import hashing as model
from tests.support.short_runs import runs

KEYS = [b"key %d" % i for i in range(3000)]
names = st.binary(max_size=12)
weighted = st.dictionaries(names, st.integers(1, 5), min_size=1, max_size=8)


@given(st.binary(max_size=300), st.binary(min_size=16, max_size=16), st.integers(0, 300))
def test_siphash_and_crc32c_match_model(data, key, cut):
    assert siphash13(data, key) == model.siphash13(data, key)
    assert crc32c(data) == model.crc32c(data) == crc32c(data[cut:], crc32c(data[:cut]))
    assert crc32c_unmask(crc32c_mask(crc32c(data))) == crc32c(data)


@given(st.text(alphabet="{}ab", max_size=12))
def test_crc16_slot_matches_model(key):
    assert crc16_slot(key) == crc16_slot(key.encode()) == model.slot(key.encode())


@settings(max_examples=runs(150))
@given(weighted, st.lists(st.binary(max_size=40), min_size=1, max_size=20))
def test_key_placement_matches_model(nodes, keys):
    placement = Rendezvous(nodes)
    plain = model.Rendezvous(nodes)
    for key in keys:
        expected = plain.nodes_for(key)
        assert placement.lookup(key) == expected[0]
        for n in (1, 2, len(nodes) + 1):
            assert placement.lookup_n(key, n) == expected[:n]


@settings(max_examples=runs(60))
@given(weighted, names, st.integers(1, 5))
def test_adding_node_moves_keys_only_to_new_node(nodes, new, weight):
    """Removing the node restores the original placement."""
    nodes.pop(new, None)
    if not nodes:
        return
    placement = Rendezvous(nodes)
    before = {key: placement.lookup(key) for key in KEYS}
    placement.add(new, weight)
    after = {key: placement.lookup(key) for key in KEYS}
    moved = sum(before[key] != after[key] != new for key in KEYS)
    assert moved == 0
    taken = sum(node == new for node in after.values())
    due = len(KEYS) * weight / sum(placement.nodes.values())
    assert abs(taken - due) <= 6 * math.sqrt(due) + 3
    placement.remove(new)
    assert {key: placement.lookup(key) for key in KEYS} == before


@settings(max_examples=runs(60))
@given(weighted, st.data())
def test_removing_node_preserves_order_of_remaining_replicas(nodes, data):
    placement = Rendezvous(nodes)
    removed = data.draw(st.sampled_from(sorted(nodes)))
    orders = {key: placement.lookup_n(key, len(nodes)) for key in KEYS[:200]}
    placement.remove(removed)
    for key, order in orders.items():
        assert placement.lookup_n(key, len(nodes)) == [node for node in order if node != removed]
