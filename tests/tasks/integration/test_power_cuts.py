"""The embedded store keeps every acknowledged PUSH and ACK through power cuts."""

import itertools
import urllib.error
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.support.endurance import seeds
from tests.support.power import FILE_SYSTEMS, Client, Load, PowerDisk
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.full

CLIENTS = 3


def push_and_finish(broker: BrokerProcess, name: str, stored: dict[str, bool]) -> Client:
    """Push jobs and finish every second one. `stored` records whether each job must exist, unless that is unknown."""
    with broker.connect(wid=name) as client:
        for number in itertools.count():
            jid = f"{name}-{number}"
            client.push(jid, queue=name, args=[jid * 100])
            if (yield True):
                stored[jid] = True
            if number % 2:
                job = client.fetch(name)
                assert job is not None
                stored.pop(job["jid"], None)
                assert client.call("ACK", {"jid": job["jid"]}) == "OK"
                if (yield True):
                    stored[job["jid"]] = False


def is_stored(broker: BrokerProcess, jid: str) -> bool:
    try:
        job = broker.get(f"/jobs/{jid}")
    except urllib.error.HTTPError as error:
        with error:
            assert error.code == 404
        return False
    assert jid * 100 in str(job)
    return True


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_acknowledged_pushes_and_acks_survive_power_cuts(tmp_path: Path, file_system: str) -> None:
    with PowerDisk(tmp_path, file_system) as disk:
        # The broker creates the data directory and its parent.
        broker = BrokerProcess(tmp_path / "unused", environment={"FASTCORE_TASKS_DATA": str(disk.path / "var/tasks")})
        try:
            for seed in seeds(3):
                stored: dict[str, bool] = {}
                load = Load(partial(push_and_finish, broker, f"c{seed}x{number}", stored) for number in range(CLIENTS))
                load.cut_after(Random(seed).randrange(20, 200), [disk], broker.kill)
                broker.start()
                assert set(stored.values()) == {True, False}
                assert {jid: is_stored(broker, jid) for jid in stored} == stored
        finally:
            broker.kill()
