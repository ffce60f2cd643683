"""A PostgreSQL server for each module, and gateways that share one of its databases."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.gateway.support.store_fleet import StoreFleet, new_database
from tests.support.postgres_server import PostgresServer


@pytest.fixture(scope="module")
def postgres() -> Iterator[PostgresServer]:
    with contextlib.closing(PostgresServer()) as server:
        yield server


@pytest.fixture
def fleet(tmp_path: Path, postgres: PostgresServer) -> Iterator[StoreFleet]:
    with StoreFleet(tmp_path, new_database(postgres)) as instance:
        yield instance
