"""Derives defaults for the `tracing` section from OpenTelemetry's standard environment variables.

The variables are often set for a whole machine or namespace. The settings therefore take precedence, and an unusable
value causes a warning instead of an error, as OpenTelemetry's specification requires. The SDK in the exporter process
reads the variables for headers, certificates, compression and resource attributes itself.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import unquote

from pydantic import BaseModel, ValidationError

from fastcore_services.common.config.tracing import NO_LIBRARY, is_exporter_installed

PROTOCOL = "http/protobuf"
SAMPLER = "OTEL_TRACES_SAMPLER"
SAMPLER_ARGUMENT = "OTEL_TRACES_SAMPLER_ARG"

Warn = Callable[[str], None]


def tracing_defaults(
    model: type[BaseModel], section: Mapping[str, Any] | None, environ: Mapping[str, str], warn: Warn
) -> dict[str, tuple[str, Any]]:
    """Return {setting: (variable, value)} for the settings of `model` that `section` lacks and the environment has.

    Args:
        section: The unvalidated `tracing` section, or None if there is none. An endpoint then enables tracing.
    """
    variables = {}
    for name, text in environ.items():
        if name.startswith("OTEL_") and text.strip():
            variables[name] = text.strip()
    explicit = section or {}
    defaults = {}

    def add(setting: str, variable: str, value: Any) -> None:
        """Use `value` as the default of `setting`, unless the section sets it or the model rejects the value."""
        if setting in model.model_fields and setting not in explicit:
            try:
                model.model_validate({setting: value})
                defaults[setting] = variable, value
            except ValidationError:  # The message omits the value, because a URL may contain a password.
                warn(f"environment {variable} is ignored, because its value is not valid for tracing.{setting}")

    if "export" not in explicit:
        endpoint = _endpoint(variables, warn)
        if endpoint:
            add("export", *endpoint)
    if section is None and not defaults:
        return {}  # Neither a section nor an endpoint enables tracing, so the other variables do not apply.
    for setting, variable, value in _options(variables):
        add(setting, variable, value)
    lacks_sample = "sample" in model.model_fields and "sample" not in explicit
    if lacks_sample and (SAMPLER in variables or "export" in defaults):
        # Start with OpenTelemetry's default, which samples everything. `add` replaces it only with a valid fraction.
        defaults["sample"] = SAMPLER, 1.0
        add("sample", *_sample(variables, warn))
    return defaults


def endpoint_variable(environ: Mapping[str, str]) -> str | None:
    """Return the name of the variable that holds the collector's URL, or None if the environment enables no export."""
    exporters = (environ.get("OTEL_TRACES_EXPORTER") or "otlp").lower().split(",")
    is_disabled = environ.get("OTEL_SDK_DISABLED", "").lower() == "true"
    samples_nothing = environ.get(SAMPLER, "").lower() == "always_off"
    uses_otlp = any(name.strip().startswith("otlp") for name in exporters)
    if is_disabled or samples_nothing or not uses_otlp:
        return None
    return _exporter_variable(environ, "ENDPOINT")


def service_name(environ: Mapping[str, str]) -> tuple[str, str] | None:
    """Return (variable, name) if the environment sets a service name."""
    if name := environ.get("OTEL_SERVICE_NAME"):
        return "OTEL_SERVICE_NAME", name
    for attribute in environ.get("OTEL_RESOURCE_ATTRIBUTES", "").split(","):
        key, _, value = attribute.partition("=")
        if key.strip() == "service.name":
            return "OTEL_RESOURCE_ATTRIBUTES", unquote(value.strip())
    return None


def _exporter_variable(environ: Mapping[str, str], option: str) -> str | None:
    names = f"OTEL_EXPORTER_OTLP_TRACES_{option}", f"OTEL_EXPORTER_OTLP_{option}"
    return next(filter(environ.get, names), None)


def _endpoint(variables: Mapping[str, str], warn: Warn) -> tuple[str, str] | None:
    """Return the name of the collector's variable and the URL for traces, or None if nothing can be exported."""
    name = endpoint_variable(variables)
    if name is None:
        return None
    protocol = _exporter_variable(variables, "PROTOCOL")
    if protocol and variables[protocol].lower() != PROTOCOL:
        warn(f"environment {name} is ignored, because {protocol} must be {PROTOCOL}, not {variables[protocol]!r}")
        return None
    if not is_exporter_installed():
        warn(f"environment {name} is ignored, because {NO_LIBRARY}")
        return None
    url = variables[name]
    # The general variable holds a base URL, and the one for traces holds the complete URL.
    if "_TRACES_" not in name:
        return name, f"{url.rstrip('/')}/v1/traces"
    has_path = url.count("/") > 2  # The first two are those of "://".
    return name, url if has_path else f"{url}/"


def _options(variables: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yield (setting, variable, value) for the service name and the exporter's timing."""
    if named := service_name(variables):
        yield "service_name", *named
    if name := _exporter_variable(variables, "TIMEOUT"):
        # The specification says milliseconds, but Python's SDK reads seconds, so both are in use.
        is_at_least_100 = re.fullmatch(r"[1-9]\d{2,}", variables[name])
        unit = "ms" if is_at_least_100 else "s"
        yield "export_timeout", name, variables[name] + unit
    if delay := variables.get("OTEL_BSP_SCHEDULE_DELAY"):
        yield "export_interval", "OTEL_BSP_SCHEDULE_DELAY", f"{delay}ms"


def _sample(variables: Mapping[str, str], warn: Warn) -> tuple[str, float | str]:
    """Return (variable, fraction) for the sampling of new traces."""
    sampler = variables.get(SAMPLER, "parentbased_always_on").lower()
    root_sampler = sampler.removeprefix("parentbased_")
    if root_sampler not in ("always_on", "always_off", "traceidratio"):
        warn(f"environment {SAMPLER}={sampler} is not supported; parentbased_always_on is used instead")
    elif root_sampler == sampler and sampler != "always_off":
        # The name lacks the prefix "parentbased_", but only the parent-based samplers are supported.
        warn(f"environment {SAMPLER}={sampler} is applied as parentbased_{sampler}")
    if root_sampler == "traceidratio":
        return SAMPLER_ARGUMENT, variables.get(SAMPLER_ARGUMENT, 1.0)
    return SAMPLER, 0.0 if root_sampler == "always_off" else 1.0
