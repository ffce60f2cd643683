"""Only the broker creates dead-letter notices."""

import json
from typing import Any

import pytest

from fastcore_services.tasks.core.job import InvalidJobError, read_job
from fastcore_services.tasks.core.workflow_plan import read_plan

NOTICE = {"jid": "n", "jobtype": "fastcore.dead_letter", "args": [{"jid": "alive", "jobtype": "t", "args": []}]}


@pytest.mark.parametrize(
    "fields",
    [
        NOTICE,
        {"jobtype": "fastcore.workflow", "args": [{"job": NOTICE}]},
    ],
    ids=["job", "workflow step"],
)
def test_notice_from_a_producer_is_rejected(fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidJobError, match="reserved for the broker"):
        job = read_job(json.dumps({"jid": "a", "args": [], **fields}).encode(), 0)
        if job.is_workflow:
            read_plan(job)
