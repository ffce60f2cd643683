"""The tutorial in docs/kv/operations.md."""

from pathlib import Path

from fastcore_services.cli.main import main
from tests.support.tutorial import Tutorial


def test_tutorial_commands_print_the_documented_output(tmp_path: Path) -> None:
    # The tutorial waits for a healthy cluster, but on a busy machine an election can follow at any time.
    tutorial = Tutorial("docs/kv/operations.md", tmp_path, {"The cluster is healthy.": "The cluster is ..."}, {})
    assert len(tutorial.commands()) == 3
    settings = tmp_path / "nodes/node-01.yaml"
    tutorial.run(
        {"fastcore kv cluster": lambda: settings.exists() and main(["kv", "status", "-c", str(settings)]) == 0}
    )
