"""Replays the seeds and the corpus of the server fuzzers (tests/support/fuzz)."""

from pathlib import Path

import pytest

from tests.support.fuzz.target import CORPUS, TARGETS, read_inputs, running


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.full] * (name == "sharded")) for name in TARGETS]
)
def test_seeds_reach_their_features_and_the_corpus_causes_no_failure(tmp_path: Path, name: str) -> None:
    with running(name, tmp_path, {}) as target:
        for data, expected in target.seeds():
            assert expected in target.play(data, expected), data
            target.reset()
        for data in read_inputs(CORPUS / f"{name}.xz"):
            try:
                target.play(data)
                target.reset()
            except AssertionError as error:
                error.add_note(f"after the input {data!r}")
                raise
