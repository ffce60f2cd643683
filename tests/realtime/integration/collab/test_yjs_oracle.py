"""Compares the server's document with real Yjs, without a network: reordering, compaction and corrupted updates."""

import contextlib
import random

import pytest

from fastcore._internal.yjs import DEPTH_MAX, Document, MalformedError
from fastcore_services.realtime.collab.protocol import block
from tests.realtime.support.yjs_updates import (
    IN_ROOT,
    apply_in_yjs,
    deletion,
    generate,
    nested_types,
    nested_value,
    update_of,
)
from tests.support.endurance import seeds

SEEDS = seeds(20)

pytestmark = [pytest.mark.full, pytest.mark.timeout(120 + len(SEEDS))]


@pytest.fixture(scope="module")
def histories() -> list[list[bytes]]:
    return generate(SEEDS)


def serve(updates: list[bytes], rng: random.Random) -> tuple[list[bytes], list[bytes]]:
    """Feed updates to a document that is sometimes compacted. Return the relayed updates, and a late joiner's."""
    document = Document()
    relayed = []
    for update in updates:
        with contextlib.suppress(MalformedError):
            before = document.diff(), set(document.pending)
            document.undo(document.apply(update))
            assert (document.diff(), document.pending) == before
            relayed += filter(None, [document.apply(update).integrated])
        if rng.random() < 0.1:
            snapshot = document.snapshot(1 << 20)
            summary = document.summary()
            document = Document()
            document.load(snapshot)
            assert document.summary() == summary
    return relayed, [document.diff()]


def test_shuffled_and_repeated_updates_give_the_same_document(histories: list[list[bytes]]) -> None:
    documents = []
    for seed, updates in zip(SEEDS, histories, strict=True):
        rng = random.Random(seed)
        relayed, downloaded = serve(rng.sample(updates * 2, 2 * len(updates)), rng)
        documents += [updates, relayed, downloaded]
    results = apply_in_yjs(documents)
    for index, seed in enumerate(SEEDS):
        expected, relayed_result, downloaded_result = results[3 * index : 3 * index + 3]
        assert "error" not in expected
        assert downloaded_result == relayed_result == expected, f"FASTCORE_SEED={seed}"


def test_yjs_can_still_load_a_document_after_the_server_receives_corrupted_updates(
    histories: list[list[bytes]],
) -> None:
    documents = []
    for seed, updates in zip(SEEDS, histories, strict=True):
        rng = random.Random(seed)
        hostile = []
        for update in updates:
            for _ in range(3):
                corrupted = bytearray(update)
                at = rng.randrange(len(update))
                corrupted[at] = rng.choice([rng.randrange(11), rng.randrange(256), update[at] ^ 1 << rng.randrange(8)])
                hostile.append(bytes(corrupted))
            hostile.append(update)
        documents += serve(hostile, rng)
    for index, result in enumerate(apply_in_yjs(documents, describe=False)):
        assert result == {"content": None, "pending": False}, f"FASTCORE_SEED={SEEDS[index // 2]}"


def test_yjs_handles_the_deepest_nesting_that_the_server_accepts() -> None:
    embed = b"\5" + IN_ROOT + block(b"[" * DEPTH_MAX + b"0" + b"]" * DEPTH_MAX)
    updates = [update_of(*nested_types(DEPTH_MAX + 1), nested_value(DEPTH_MAX), embed), b"\0" + deletion(1, 0, 1)]
    assert serve(updates, random.Random(0))[0] == updates
    results = apply_in_yjs([updates[:1], updates], describe=False)
    assert results == [{"content": None, "pending": False}] * 2
