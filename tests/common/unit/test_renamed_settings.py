"""The old name of a setting is an error that gives the new name."""

from typing import ClassVar

import pytest

from fastcore_services.common.config.base import Section
from fastcore_services.common.config.loader import load


class Snapshot(Section):
    renamed_keys: ClassVar = {"every": "interval"}

    interval: int = 1


class Settings(Section):
    renamed_keys: ClassVar = {"copies": "snapshot"}

    snapshot: Snapshot = Snapshot()


def test_renamed_config_key_is_an_error_that_gives_the_new_key() -> None:
    (problem,) = load(Settings, "APP_", text="snapshot: {every: 2}\n", file="app.yaml").problems
    assert str(problem).endswith("snapshot.every: this key has been renamed to interval")


@pytest.mark.parametrize("name", ["APP_COPIES_EVERY", "APP_SNAPSHOT_EVERY", "APP_COPIES_INTERVAL"])
def test_renamed_environment_variable_is_an_error_that_gives_the_new_variable(name: str) -> None:
    loaded = load(Settings, "APP_", environ={name: "2"})
    assert loaded.settings is None
    assert list(map(str, loaded.problems)) == [
        f"environment {name}: this variable has been renamed to APP_SNAPSHOT_INTERVAL"
    ]
