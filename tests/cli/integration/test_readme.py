"""Run the README's service examples as written. tests/common/unit/test_docs.py runs its toolkit example."""

import urllib.request
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS


def readiness_probe(control: str) -> Callable[[], bool]:
    """Return a function that reports whether the service with the admin address `control` is ready."""

    def is_ready() -> bool:
        try:
            with urllib.request.urlopen(f"http://{control}/readyz", timeout=SECONDS):
                return True
        except OSError:
            return False

    return is_ready


def test_service_examples_print_the_documented_output(tmp_path: Path) -> None:
    services = ("gateway", "tasks", "realtime", "kv")
    addresses = (f"127.0.0.1:{port}" for port in free_ports(2 * len(services)))
    listen = {service: next(addresses) for service in services}
    control = {service: next(addresses) for service in services}

    environment = {"FASTCORE_TASKS_URL": f"tcp://{listen['tasks']}"}
    for service in ("tasks", "realtime", "kv"):  # The gateway's addresses come from the README's gateway.yaml.
        environment[f"FASTCORE_{service.upper()}_LISTEN"] = listen[service]
        environment[f"FASTCORE_{service.upper()}_CONTROL"] = control[service]
    probes = {f"fastcore {service}": readiness_probe(control[service]) for service in services}
    probes["fastcore worker"] = probes["fastcore tasks"]

    with closing(RawUpstream()) as upstream:
        upstream.serve(respond_ok_forever)
        replacements = {
            "127.0.0.1:9100": upstream.address,
            "127.0.0.1:8080": listen["gateway"],
            "127.0.0.1:8081": control["gateway"],
            "127.0.0.1:8000": listen["realtime"],
            "-p 6380": f"-p {listen['kv'].rpartition(':')[2]}",
        }
        tutorial = Tutorial("README.md", tmp_path, replacements, environment)
        assert len(tutorial.commands()) == 9
        tutorial.run(probes)
