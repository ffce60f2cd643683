"""fastcore._compat finds the internals of the installed libraries, and explains it when a version lacks them."""

import importlib
import importlib.util
import sys
import threading
from types import SimpleNamespace

import gevent
import pytest
from gunicorn.workers.ggevent import GeventWorker

from fastcore._compat import gevent as gevent_compat
from fastcore._compat.gunicorn import take_over_gevent_workers
from fastcore._compat.opentelemetry import export_encoded
from fastcore_client._compat.opentelemetry import EXPORT_LOGGERS, HEADER_LOGGER


def test_finding_the_hub_does_not_create_one() -> None:
    found = []
    thread = threading.Thread(target=lambda: found.append(gevent_compat.hub_finder()()))
    thread.start()
    thread.join()
    assert found == [None] and gevent.get_hub() is gevent_compat.hub_finder()()


def test_gevent_without_the_internal_function_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("gevent._hub_local.get_hub_if_exists")
    gevent_compat._find.cache_clear()
    with pytest.raises(ImportError, match=r"gevent \S+ is not supported"):
        gevent_compat.hub_finder()()


def test_redis_without_the_internal_parser_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("redis._parsers.hiredis._HiredisParser")
    monkeypatch.delitem(sys.modules, "fastcore._compat.redis", raising=False)
    with pytest.raises(ImportError, match=r"redis-py \S+ is not supported"):
        importlib.import_module("fastcore._compat.redis")


def test_gunicorn_without_the_expected_master_is_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(GeventWorker, "run", GeventWorker.run)
    take_over_gevent_workers(str, None)
    with pytest.raises(SystemExit):
        GeventWorker.run(SimpleNamespace(wsgi="application"))
    assert "is not supported; install the version" in capsys.readouterr().err


def test_otlp_exporter_without_the_internal_client_is_reported() -> None:
    with pytest.raises(ImportError, match="OTLP exporter is not supported"):
        export_encoded(SimpleNamespace(), b"")


@pytest.mark.parametrize("name", [*EXPORT_LOGGERS, HEADER_LOGGER])
def test_masked_opentelemetry_logger_belongs_to_an_existing_module(name: str) -> None:
    if ".grpc." not in name:  # The tests install only the HTTP exporter.
        assert importlib.util.find_spec(name)
