"""Reads the few settings of a config file of version 0.1 that tell where its state is."""

import os
from typing import Annotated

from pydantic import ConfigDict, Field

from fastcore_services.common.config.base import Listed, Section, short_for
from fastcore_services.common.config.loader import InvalidSettingsError, load
from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.common.config.units import Duration
from fastcore_services.common.config.yaml_source import Document
from fastcore_services.gateway.config.limits import Source
from fastcore_services.gateway.config.loader import PREFIX


class _Excerpt(Section):
    model_config = ConfigDict(extra="ignore")


class OldRedis(RedisConnection):
    model_config = ConfigDict(extra="ignore")


class OldAuth(_Excerpt):
    revocations: str | None = None


class OldLimit(_Excerpt):
    rate: float = 0
    period: Duration = 1000
    burst: int | None = None
    by: Annotated[tuple[Source, ...], Listed] = ()
    ipv6_prefix: int = 64
    cost: int = 1
    shared: bool = False


class OldPlan(_Excerpt):
    rate_limits: Annotated[tuple[str, ...], Listed] = ()


class OldSettings(_Excerpt):
    redis: Annotated[OldRedis, short_for("url")] | None = None
    auth: OldAuth = OldAuth()
    rate_limits: dict[str, OldLimit] = Field(default_factory=dict)
    plans: dict[str, OldPlan] = Field(default_factory=dict)


def load_old_settings(file: str) -> OldSettings:
    """Read `file` with its references and the environment variables. Raises InvalidSettingsError or FileError."""
    loaded = load(OldSettings, PREFIX, text=read_settings(file), file=file, environ=os.environ, edit=_drop_the_rest)
    if loaded.settings is None:
        raise InvalidSettingsError.of(loaded.problems)
    return loaded.settings


def _drop_the_rest(document: Document) -> None:
    """Remove the settings that are not needed, because their references may no longer resolve."""
    if not isinstance(document.data, dict):
        return
    data = {name: value for name, value in document.data.items() if name in OldSettings.model_fields}
    if isinstance(data.get("auth"), dict):
        data["auth"] = {"revocations": data["auth"].get("revocations")}
    document.data = data
