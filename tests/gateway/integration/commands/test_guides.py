"""The guides to consumers, usage and several gateways work as documented."""

import contextlib
import functools
import subprocess

import pytest

from tests.gateway.support.store_fleet import new_database
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.tutorial import Tutorial


def is_ready(control):
    return subprocess.run(["curl", "-sfo", "/dev/null", f"{control}/readyz"]).returncode == 0


@pytest.mark.full
@pytest.mark.parametrize("page", ["consumers", "usage"])
def test_guide_for_one_gateway_works_as_documented(page, tmp_path):
    listen, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {"FASTCORE_GATEWAY_LISTEN": listen, "FASTCORE_GATEWAY_CONTROL": control, "STATE_DIRECTORY": ""}
    addresses = {"127.0.0.1:8080": listen, "127.0.0.1:8081": control}
    guide = Tutorial(f"docs/gateway/{page}.md", tmp_path, addresses, settings)
    guide.run({"fastcore gateway -c": functools.partial(is_ready, control)})


@pytest.mark.full
def test_guide_for_several_gateways_works_as_documented(tmp_path):
    documented = [f"127.0.0.1:{port}" for port in (8080, 8081, 8090, 8091)]
    addresses = dict(zip(documented, (f"127.0.0.1:{port}" for port in free_ports(4)), strict=True))
    with contextlib.closing(PostgresServer()) as server:
        variables = {"DATABASE_URL": new_database(server), "NEW_DATABASE_URL": new_database(server)}
        controls = addresses["127.0.0.1:8081"], addresses["127.0.0.1:8091"]
        variables |= {"FASTCORE_GATEWAY_WORKERS": "1", "FASTCORE_GATEWAY_CONTROL": controls[0]}
        guide = Tutorial("docs/gateway/fleet.md", tmp_path, addresses, variables)
        start = "fastcore gateway -c gateway.yaml --control"
        guide.run({f"{start} {control}": functools.partial(is_ready, control) for control in controls})
