"""The code in docs/tasks/celery.md is that of the shops which test_scenarios.py runs."""

import re

import pytest

from tests.support.processes import ROOT
from tests.tasks.support.migration.deployment import SOURCES


@pytest.mark.parametrize("framework", ["Django", "FastAPI"])
def test_examples_are_excerpts_of_the_shop(framework: str) -> None:
    guide = (ROOT / "docs/tasks/celery.md").read_text()
    section = guide.partition(f"\n## Port a {framework} project\n")[2].partition("\n## ")[0]
    examples = re.findall(
        r'^```python title="(\S+) with (Celery|fastcore)"\n(.*?)^```', section, re.DOTALL | re.MULTILINE
    )
    assert len(examples) == section.count("```python") > 0
    for file, queue, code in examples:
        source = SOURCES / f"{framework.lower()}_shop" / ("before" if queue == "Celery" else "after") / file
        for paragraph in code.split("\n\n"):
            assert f"\n{paragraph.strip(chr(10))}\n" in f"\n{source.read_text()}", source
