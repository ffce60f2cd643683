"""From settings to a running gunicorn: the options, and the WSGI callable that also tells which listener is ours.

Used by `fastcore gateway` and by `gunicorn fastcore_services.gateway:app`.
"""

import os
from collections.abc import Mapping
from pathlib import Path as FilePath
from typing import Any, ClassVar

from fastcore_services.gateway.compiled import Compiled, Flags, compile_text, no_turn
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config_model import Gateway
from fastcore_services.gateway.history import Entry, History, private_history
from fastcore_services.gateway.origin import Origin
from fastcore_services.gateway.service import FixedConfiguration, GatewayApp
from fastcore_services.gunicorn_app import Plan, log, service_options
from fastcore_services.named_files import place_of, said
from fastcore_services.settings import InvalidSettings, Loaded
from fastcore_services.settings_file import FileError, read_settings
from fastcore_services.shared_region import size_region
from fastcore_services.yaml_source import Path

SPAN_BYTES = 8 << 20  # for the queue of fastcore.spans

CONFIG_VARIABLE = "FASTCORE_GATEWAY_CONFIG"


def cpu_count() -> int:
    """CPUs this process may use, which in a container is less than the machine has."""
    return len(os.sched_getaffinity(0))


def gunicorn_options(settings: Gateway) -> dict[str, Any]:
    """gunicorn's settings for these of ours; bind has the data plane's addresses first, those with TLS
    after the others, the control plane's last."""
    return service_options(
        "gateway",
        (*settings.listen, *settings.tls.listen, settings.control),
        workers=settings.workers or cpu_count(),
        connections=settings.limits.connections,
        drain_ms=settings.timeouts.drain,
        pid_file=settings.pid_file,
    )


def table_bytes(settings: Gateway) -> int:
    """What the workers share: the tables the settings size, twice for what is beside their contents."""
    spans = SPAN_BYTES if settings.tracing is not None and settings.tracing.export is not None else 0
    return 2 * settings.cache.memory + 2 * settings.auth.memory + spans


def checked(file: str | None, flags: Mapping[Path, tuple[str, Any]] | None = None) -> Loaded[Gateway]:
    """Settings without problems. Raises InvalidSettings with every problem on a line of its own, or FileError."""
    loaded = load_settings(file, flags=flags)
    if loaded.problems:
        raise InvalidSettings.of(loaded.problems)
    return loaded


def plan(file: str | None, flags: Flags | None = None) -> Plan:
    """Reads the settings and says how to run them. Raises InvalidSettings, also for a file that cannot be read."""
    place = place_of(file) if file else ""
    try:
        compiled = compile_text(read_settings(file) if file else "", file, flags)
    except FileError as error:
        raise InvalidSettings(str(error)) from None
    settings, known = compiled.settings({}, no_turn)
    size_region(settings.workers or cpu_count(), table_bytes(settings))
    origin = Origin(file, flags, *_remembered(compiled, settings, place), compiled, settings, known)
    return Plan(gunicorn_options(settings), lambda: GatewayApp(settings, origin))


class _Histories:
    """Of this process, the master: one for all its reloads."""

    by_directory: ClassVar[dict[str | None, History]] = {}


def _remembered(compiled: Compiled, settings: Gateway, place: str) -> tuple[History, Entry]:
    """The history, with these settings in force."""
    directory = settings.reload.directory
    histories = _Histories.by_directory
    source = "reload" if histories else "start"
    try:
        if directory not in histories:
            histories[directory] = History(FilePath(directory)) if directory else private_history()
        history = histories[directory]
        entry = history.current()
        if entry is None or entry.digest != compiled.digest:
            entry = history.add(compiled, source=source, keep=settings.reload.keep)
        history.saw(place)
        if source == "start":
            history.drain(False)  # left by an earlier gateway with the same folder
    except OSError as error:
        raise InvalidSettings(f"reload.directory: {said(error)}") from None
    return history, entry


class FromEnvironment:
    """Settings for a gunicorn somebody else started, named by FASTCORE_GATEWAY_CONFIG and the environment.

    gunicorn.conf.py runs in the master, at start and on HUP, and asks for the plan; workers inherit it by fork. A
    reload that finds problems keeps the last good plan: gunicorn by itself would end the master and all traffic.
    """

    def __init__(self) -> None:
        self._plan: Plan | None = None

    def plan(self) -> Plan:
        """Raises InvalidSettings only when there is no good plan from before."""
        try:
            self._plan = plan(os.environ.get(CONFIG_VARIABLE))
        except InvalidSettings as error:
            if self._plan is None:
                raise
            log.error("reload refused, the running settings stay:\n%s", error)
        return self._plan

    def app(self) -> GatewayApp:
        """The WSGI callable; without gunicorn.conf.py the settings are read here, in each worker, and stay so."""
        if self._plan is not None:
            made: GatewayApp = self._plan.load()
            return made
        loaded = checked(os.environ.get(CONFIG_VARIABLE))
        assert loaded.settings is not None
        return GatewayApp(loaded.settings, FixedConfiguration(loaded))


from_environment = FromEnvironment()
