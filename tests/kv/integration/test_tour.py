"""The tour of docs/kv/operations.md."""

from pathlib import Path

from fastcore_services.cli import main
from tests.support.tour import Tour


def test_the_tour(tmp_path: Path) -> None:
    tour = Tour("docs/kv/operations.md", tmp_path, {}, {})
    assert len(tour.commands()) == 3
    settings = tmp_path / "nodes/node-01.yaml"
    tour.walk({"fastcore kv cluster": lambda: settings.exists() and main(["kv", "status", "-c", str(settings)]) == 0})
