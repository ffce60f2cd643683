"""In the container image, a listener defaults to all interfaces, unless its clients would not have to authenticate."""

import importlib
from typing import Any

import pytest

from fastcore_client._shared.exits import CONFIG
from fastcore_services.cli.main import main
from fastcore_services.common.config import container

SECRET = "a-secret-that-is-long-enough"
SERVICES = "gateway", "tasks", "realtime", "kv"


def load(service: str, text: str, environ: dict[str, str]) -> Any:
    loaded = importlib.import_module(f"fastcore_services.{service}.config").load_settings(text=text, environ=environ)
    assert not loaded.problems
    return loaded.settings


def public_ports(service: str, text: str = "{}") -> set[int]:
    settings = load(service, text, {container.VARIABLE: "1"})
    return {address.port for address in settings.addresses() if not address.is_loopback}


@pytest.mark.parametrize(("service", "port"), [("tasks", 7419), ("kv", 6380)])
def test_store_is_opened_only_with_a_password(service: str, port: int) -> None:
    assert public_ports(service) == set()
    assert public_ports(service, f"password: {SECRET}") == {port}


@pytest.mark.parametrize(("service", "port", "control"), [("gateway", 8080, 8081), ("realtime", 8000, 8001)])
def test_control_plane_is_opened_only_with_a_token(service: str, port: int, control: int) -> None:
    assert public_ports(service) == {port}
    assert public_ports(service, f"control_token: {SECRET}") == {port, control}


@pytest.mark.parametrize("service", SERVICES)
def test_chosen_addresses_and_the_defaults_outside_a_container_stay_on_loopback(service: str) -> None:
    text = f"control_token: {SECRET}\n"
    assert all(address.is_loopback for address in load(service, text, {}).addresses())
    assert public_ports(service, text + "listen: ['127.0.0.1:1']\ncontrol: 127.0.0.1:2") == set()


def test_gateway_with_only_https_addresses_gets_no_public_cleartext_port() -> None:
    model = importlib.import_module("fastcore_services.gateway.config.model").Gateway
    assert list(container.default_addresses(model, {"tls": {"listen": [":8443"]}})) == []


@pytest.mark.parametrize("service", ["tasks", "kv"])
def test_store_without_a_password_refuses_to_start_and_names_the_variable(
    service: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv(container.VARIABLE, "1")
    assert main([service]) == CONFIG
    assert f"-e FASTCORE_{service.upper()}_PASSWORD=" in capsys.readouterr().err
