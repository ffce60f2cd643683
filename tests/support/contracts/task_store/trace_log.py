"""Contract tests of the log lines for jobs in sampled traces."""

import json
import logging
from typing import Any

import pytest

from tests.support.contracts.task_store.harness import Contract, StoreHarness

TRACE = "a" * 32
SAMPLED = f"00-{TRACE}-{'b' * 16}-01"


class TraceLog(Contract):
    # The embedded store has a separate path for jobs without options.
    @pytest.mark.parametrize("options", [{}, {"track": 60}])
    def test_push_logs_one_line_per_sampled_trace(
        self, harness: StoreHarness, caplog: pytest.LogCaptureFixture, options: dict[str, Any]
    ) -> None:
        caplog.set_level(logging.INFO, "fastcore.trace")
        contexts = [SAMPLED, SAMPLED[:-1] + "0", "malformed", {"nested": 1}, SAMPLED]
        jobs = [
            {"jid": f"j{index}", "jobtype": "t", "args": [], "custom": {"traceparent": context, **options}}
            for index, context in enumerate(contexts)
        ]
        assert harness.store.push_array(json.dumps(jobs).encode(), harness.now) == {}
        assert harness.store.push_array(b'[{"jid":"untraced","jobtype":"t","args":[]}]', harness.now) == {}
        assert list(harness.store.push_array(json.dumps(jobs[:1]).encode(), harness.now)) == ["j0"]
        records = [record for record in caplog.records if record.name == "fastcore.trace"]
        assert [record.getMessage().partition(":")[0] for record in records] == [
            "enqueued t j0 and 1 more",
            "did not enqueue t j0",
        ]
        assert {vars(record)["fields"]["trace_id"] for record in records} == {TRACE}
