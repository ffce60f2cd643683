"""How the kombu transport connects, and how it refuses what cannot work."""

import json
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from celery import Celery
from celery.exceptions import ImproperlyConfigured
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.celery.bridge import Bridge


@pytest.fixture(scope="module")
def bridge(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bridge]:
    with Bridge(tmp_path_factory.mktemp("bridge")) as bridge:
        yield bridge


def send(url: str, **settings: Any) -> str:
    app = Celery(broker=url)
    app.conf.update(settings)
    return str(app.send_task("t").id)


def test_producer_fails_over_to_the_next_url(bridge: Bridge) -> None:
    (closed,) = free_ports(1)
    task_id = send(f"fastcore://127.0.0.1:{closed};{bridge.url}/0")
    assert bridge.broker.get(f"/jobs/{task_id}")["queue"] == "celery"


def test_unreachable_broker_raises_the_error_of_kombu_without_the_password() -> None:
    (closed,) = free_ports(1)
    with pytest.raises(OperationalError, match="cannot connect to fastcore://") as raised:
        send(f"fastcore://:hunter2@127.0.0.1:{closed}", broker_connection_timeout=0.1, task_publish_retry=False)
    assert "hunter2" not in str(raised.value)


def test_tls_verifies_the_broker_and_the_password_is_checked(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "broker.pem")
    settings = f"password: right\ntls: {{certificate: {tmp_path}/broker.pem, key: {tmp_path}/broker.pem}}\n"
    broker = BrokerProcess(tmp_path / "data", settings)
    try:
        address = f"127.0.0.1:{broker.port}"
        trusting = {"ssl_ca_certs": str(tmp_path / "ca.pem"), "ssl_cert_reqs": ssl.CERT_REQUIRED}
        send(f"fastcore://:right@{address}", broker_use_ssl=trusting)
        send(f"fastcore+tls://:right@{address}", broker_use_ssl=trusting)
        quick = {"broker_connection_timeout": 1, "task_publish_retry": False}
        with pytest.raises(OperationalError, match="password"):
            send(f"fastcore://:wrong@{address}/", broker_use_ssl={"ca_certs": str(tmp_path / "ca.pem")}, **quick)
        with pytest.raises(OperationalError, match="certificate"):
            send(f"fastcore://:right@{address}/0", broker_use_ssl=True, **quick)
        assert broker.counts() == {"ready": 2}
    finally:
        broker.kill()


@pytest.mark.parametrize(
    ("settings", "use", "alternative"),
    [
        ({"task_protocol": 1}, lambda app: app.send_task("t"), "task_protocol = 2"),
        ({"task_queues": [Broadcast("all")]}, lambda app: app.send_task("t", queue="all"), "a queue of its own"),
        ({}, lambda app: app.send_task("t", exchange="unbound", routing_key="key"), "add one to task_queues"),
        ({}, lambda app: app.control.shutdown(), "SIGTERM"),
        ({}, lambda app: app.control.cancel_consumer("celery"), "pause"),
        ({}, lambda app: app.control.inspect().memdump(), "it supports revoke"),
        ({}, lambda app: next(app.events.Receiver(app.connection()).consume()), "web console"),
        ({"result_backend": "rpc://"}, lambda app: app.send_task("t").get(), "django-db"),
        ({"result_backend": "fastcore://broker"}, lambda app: app.send_task("t"), "django-db"),
        ({"broker_url": "fastcore://broker/1"}, lambda app: app.send_task("t"), "different queues"),
    ],
)
def test_what_cannot_work_is_refused_with_an_alternative(
    bridge: Bridge, settings: dict[str, Any], use: Callable[[Celery], object], alternative: str
) -> None:
    app = Celery()
    app.conf.update({"broker_url": bridge.url} | settings)
    with pytest.raises(ImproperlyConfigured, match=alternative):
        use(app)


def test_status_page_reads_the_length_of_a_queue_as_from_redis(bridge: Bridge) -> None:
    send(bridge.url, task_default_queue="measured")
    with Celery(broker=bridge.url).broker_connection() as connection:
        client = connection.channel().client
        assert [client.llen("measured"), client.llen("unused")] == [1, 0]
        oldest = eventually(lambda: client.lindex("measured", -1))
        assert json.loads(oldest)["created"] <= time.time() and client.lindex("unused", -1) is None


def test_events_are_dropped(bridge: Bridge) -> None:
    assert send(bridge.url, task_send_sent_event=True)


def run(bridge: Bridge, *arguments: str, **variables: str) -> tuple[int, str]:
    command = [sys.executable, "-m", *arguments]
    environment = bridge.environment | variables
    done = subprocess.run(command, cwd=bridge.directory, env=environment, capture_output=True, timeout=3 * SECONDS)
    return done.returncode, (done.stdout + done.stderr).decode()


@pytest.mark.sampled
@pytest.mark.parametrize("flags", [["--without-mingle"], []])
def test_worker_of_celery_stops_and_names_ours(bridge: Bridge, flags: list[str]) -> None:
    status, output = run(bridge, "celery", "-A", "jobs", "worker", "--pool=solo", *flags)
    assert status != 0 and "run `fastcore-client worker MODULE`" in output


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"BROKER_URL": "redis://:hunter2@redis"}, "broker_url must be fastcore://HOST:7419, not redis://****"),
        ({"REDIS_URL": "rpc://"}, "the result backend rpc:// does not work"),
        ({"STRATEGY": "1"}, "the task jobs.batched has its own Strategy"),
    ],
)
def test_our_worker_refuses_settings_that_cannot_work(bridge: Bridge, variables: dict[str, str], message: str) -> None:
    status, output = run(bridge, "fastcore_client", "worker", "jobs", **variables)
    assert status != 0 and message in output and "hunter2" not in output


def test_broker_flag_replaces_the_url_of_the_application(bridge: Bridge) -> None:
    flags = ["--check", f"--broker=tcp://127.0.0.1:{bridge.broker.port}"]
    status, output = run(bridge, "fastcore_client", "worker", "jobs", *flags, BROKER_URL="amqp://")
    assert status == 0 and "jobs.echo\n" in output, output
