"""Finds a gateway's control plane or store for the subcommands of `fastcore gateway`.

They read only the settings that they need, so they work on a machine that lacks the gateway's other secrets, its
referenced files and its `user`.
"""

import argparse
import os

from pydantic import ConfigDict, Field, SecretStr

from fastcore_client._shared.units import Address
from fastcore_services.cli.commands.common import add_control_flags, flags
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded, load
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.config.units import SocketAddress
from fastcore_services.common.config.yaml_source import Document, Problem
from fastcore_services.gateway.config.loader import PREFIX
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.store import check_store
from fastcore_services.gateway.serving import CONFIG_VARIABLE

CONFIG_HELP = f"the gateway's config file (or environment {CONFIG_VARIABLE})"
DEFAULT_CONTROL: Address = Gateway.model_fields["control"].default


class _Subset(Section):
    model_config = ConfigDict(extra="ignore")  # `fastcore up` supplies further settings through the environment.


class _Endpoint(_Subset):
    control: SocketAddress = DEFAULT_CONTROL
    control_tls: Tls | None = None


class _FullAccess(_Endpoint):
    control_token: SecretStr | None = None


class _ConsumersAccess(_Endpoint):
    consumers_token: SecretStr | None = None

    @property
    def control_token(self) -> SecretStr | None:
        return self.consumers_token


class _Store(_Subset):
    store: SecretStr | None = Field(None, min_length=1)


def add_gateway_flags(parser: argparse.ArgumentParser, config_help: str = CONFIG_HELP) -> None:
    """Add the flags that select a gateway's control plane."""
    add_control_flags(parser, config_help, f"the control plane's address ({DEFAULT_CONTROL})")


def config_file(arguments: argparse.Namespace) -> str | None:
    return arguments.config or os.environ.get(CONFIG_VARIABLE)


def connect(arguments: argparse.Namespace, file: str | None, *, accepts_consumers_token: bool = False) -> ControlClient:
    """Return a client for the control plane that `file`, the environment and the flags name. Raises CommandError.

    With `accepts_consumers_token`, that token is used if there is no `control_token` or it cannot be resolved.
    """
    with translate_settings_errors():
        full = _load(_FullAccess, file, arguments)
        if accepts_consumers_token and not (full.settings and full.settings.control_token):
            scoped = _load(_ConsumersAccess, file, arguments).settings
            if scoped and scoped.consumers_token:
                return ControlClient(scoped, arguments, "gateway")
        return ControlClient(_settings_of(full), arguments, "gateway")


def find_control_tls(file: str, arguments: argparse.Namespace) -> Tls | None:
    """Return the `control_tls` setting in `file`. Raises CommandError if it is invalid."""
    with translate_settings_errors():
        return _settings_of(_load(_Endpoint, file, arguments)).control_tls


def find_store(arguments: argparse.Namespace) -> SecretStr | None:
    """Return the `store` setting. Raises CommandError if it is invalid."""
    with translate_settings_errors():
        loaded = _load(_Store, config_file(arguments), arguments)
        store = _settings_of(loaded).store
        problems: list[Problem] = [loaded.problem(*each) for each in check_store(Gateway.model_construct(store=store))]
        if problems:
            raise InvalidSettingsError.of(problems)
    return store


def _load[Subset: _Subset](model: type[Subset], file: str | None, arguments: argparse.Namespace) -> Loaded[Subset]:
    def drop_other_settings(document: Document) -> None:
        if isinstance(document.data, dict):
            document.data = {key: value for key, value in document.data.items() if key in model.model_fields}

    text = read_settings(file) if file else ""
    return load(
        model, PREFIX, text=text, file=file or "", environ=os.environ, flags=flags(arguments), edit=drop_other_settings
    )


def _settings_of[Subset: _Subset](loaded: Loaded[Subset]) -> Subset:
    if loaded.settings is None:
        raise InvalidSettingsError.of(loaded.problems)
    return loaded.settings
