"""The tour of docs/kv/operations.md."""

from pathlib import Path

from fastcore_services.cli.main import main
from tests.support.tour import Tour


def test_the_tour(tmp_path: Path) -> None:
    # The tour waits for a healthy cluster, but on a busy machine an election can follow at any time.
    tour = Tour("docs/kv/operations.md", tmp_path, {"The cluster is healthy.": "The cluster is ..."}, {})
    assert len(tour.commands()) == 3
    settings = tmp_path / "nodes/node-01.yaml"
    tour.walk({"fastcore kv cluster": lambda: settings.exists() and main(["kv", "status", "-c", str(settings)]) == 0})
