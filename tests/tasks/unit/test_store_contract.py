"""Runs the store contract against the embedded store."""

from collections.abc import Callable, Iterator

import pytest

from fastcore.disk import SimDisk
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import JobStore, StoreRules
from tests.support.contracts.task_store.contract import StoreContract
from tests.support.contracts.task_store.harness import OpenStore


class TestEmbeddedStore(StoreContract):
    @pytest.fixture
    def open_store(self) -> Iterator[OpenStore]:
        disk = SimDisk(1)
        opened: list[EmbeddedStore] = []

        def open_store(rules: StoreRules, clock: Callable[[], int]) -> JobStore:
            opened.append(EmbeddedStore(disk, rules, clock(), rng=lambda: 0.0))
            return opened[-1]

        yield open_store
        opened[-1].close()
