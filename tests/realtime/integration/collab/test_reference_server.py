"""Differential tests: real Yjs editors end with the same documents on our server as on the y-websocket reference server.

Every history includes a `kill -9` of the server and a late joiner. See tests/support/npm/yjs_histories.js.
"""

import contextlib
import json
import sqlite3
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.realtime.support.process import RealtimeProcess
from tests.support import node
from tests.support.endurance import seeds

SEEDS = [str(seed) for seed in seeds(10)]
SURROGATE_SCRIPTS = ["delete-half-of-a-pair", "insert-into-a-pair", "format-half-of-a-pair", "quill-diff-inside-a-pair"]
VALUE_SCRIPTS = ["bigint", "subdocument-meta", "key-order", "xml-hook"]

pytestmark = [pytest.mark.full, pytest.mark.timeout(300 + 3 * len(SEEDS))]


class Results(NamedTuple):
    errors: dict[str, str | None]
    """The error of each editing history by name, or None if it passed."""
    database: Path


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Results:
    directory = tmp_path_factory.mktemp("reference")
    settings = f"anonymous: true\ncollab: {{directory: {directory}/documents, anonymous: write, compact_after: 3}}\n"
    server = RealtimeProcess(directory, settings)
    command = node.command(
        "yjs_histories.js", f"ws://127.0.0.1:{server.port}/collab", *SURROGATE_SCRIPTS, *VALUE_SCRIPTS, *SEEDS
    )
    errors = {}
    with contextlib.ExitStack() as stack:
        stack.callback(server.stop)
        runner = stack.enter_context(
            subprocess.Popen(command, env=node.environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        assert runner.stdin and runner.stdout
        for event in map(json.loads, runner.stdout):
            if "restart" in event:
                server.kill()
                server.start()
                print(file=runner.stdin, flush=True)
            else:
                errors[event["history"]] = event["error"]
        assert runner.wait() == 0
    assert not [line for line in server.log if "room '" in line]
    return Results(errors, directory / "documents/collab.sqlite")


@pytest.mark.parametrize("script", SURROGATE_SCRIPTS)
def test_edit_inside_a_surrogate_pair_gives_every_editor_the_same_text(results: Results, script: str) -> None:
    assert results.errors[script] is None


@pytest.mark.parametrize("script", VALUE_SCRIPTS)
def test_edge_case_values_in_a_yjs_document_reach_other_editors_unchanged(results: Results, script: str) -> None:
    assert results.errors[script] is None


def test_random_histories_give_the_same_documents_as_the_reference_server(results: Results) -> None:
    failures = [f"FASTCORE_SEED={seed}: {results.errors[seed]}" for seed in SEEDS if results.errors[seed]]
    assert not failures, f"{len(failures)} of {len(SEEDS)} histories differ:\n" + "\n".join(failures[:3])


def test_randomly_generated_edit_histories_are_long_enough_to_exercise_compaction(results: Results) -> None:
    with contextlib.closing(sqlite3.connect(results.database)) as database:
        compacted = {name for (name,) in database.execute("SELECT name FROM rooms JOIN snapshots ON room = id")}
    assert compacted >= {f"history-{seed}" for seed in SEEDS}
