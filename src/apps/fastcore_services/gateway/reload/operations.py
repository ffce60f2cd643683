"""The functions that the helper process of `compiler` runs. Those that validate raise InvalidSettingsError."""

import dataclasses
import difflib
import functools
import json
import pickle
from collections.abc import Iterator
from typing import Any, NamedTuple

from fastcore_services.common.config import masking, yaml_source
from fastcore_services.common.config.damage import is_empty
from fastcore_services.common.config.loader import InvalidSettingsError, describe_settings
from fastcore_services.common.config.referenced_files import reading_from
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.config.yaml_source import Document, dotted
from fastcore_services.gateway.config import load_settings, stored
from fastcore_services.gateway.config.exposure import find_exposures
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload.compiled import Compiled, compile_text, no_yield
from fastcore_services.gateway.reload.shared_directory import SharedDirectory
from fastcore_services.gateway.store.records import Version


class Launch(NamedTuple):
    """The gateway's config file and command-line flags."""

    file: str | None
    flags: Flags | None


class Comparison(NamedTuple):
    diff: list[str]
    """The lines of a unified diff, with one route, upstream or other item per line, and with secrets masked."""
    exposures: list[str]
    """What the second configuration opens to clients without credentials."""


def compile_file(launch: Launch, text: str) -> Compiled:
    return compile_text(text, *launch)


def compile_version(launch: Launch, own: Compiled, version: Version) -> Compiled:
    return compile_text(_text_of(own), *launch, stored=_document_of(version)).with_version(version)


def check_upload(launch: Launch, own: Compiled, upload: stored.Upload) -> tuple[Compiled, str]:
    document, _ = stored.parse_upload(upload)
    problems = list(stored.check_own_settings(document, yaml_source.parse(own.text, "")))
    if problems:
        raise InvalidSettingsError.of(problems)
    stored_text = stored.to_stored(document)  # This comes first, because validation changes the document.
    return compile_text(_text_of(own), *launch, stored=document), stored_text


def describe(launch: Launch, compiled: Compiled) -> dict[str, Any]:
    document = _document_of(compiled.version)
    edit = functools.partial(stored.overlay, stored=document) if document else None
    with reading_from(compiled.included):
        loaded = load_settings(launch.file, text=_text_of(compiled), flags=launch.flags, edit=edit)
    if loaded.settings is None:
        raise InvalidSettingsError.of(loaded.problems)
    return describe_settings(loaded)


def compare(launch: Launch, before: Compiled, after: Compiled) -> Comparison:
    old, routes = before.settings({}, no_yield)
    new, _ = after.settings(routes, no_yield)
    lines = difflib.unified_diff(list(_stored_items(old)), list(_stored_items(new)), n=0, lineterm="")
    diff = [line for line in lines if not line.startswith(("---", "+++", "@@"))]
    return Comparison(diff, find_exposures(old, new))


def find_new_exposures(launch: Launch, directory: SharedDirectory, before: int, after: int) -> list[str]:
    try:
        old, routes = directory.load(before).settings({}, no_yield)
        new, _ = directory.load(after).settings(routes, no_yield)
    except KeyError:  # The directory no longer has the configuration.
        return []
    return find_exposures(old, new)


def explain(launch: Launch, compiled: Compiled, request: Request) -> dict[str, Any]:
    # Imported lazily, because validation does not need the proxy engine.
    from fastcore_services.gateway.explain.report import explain_active

    origins = pickle.loads(compiled.origins)  # noqa: S301
    return dataclasses.asdict(explain_active(compiled.settings({}, no_yield)[0], request, origins))


def _text_of(compiled: Compiled) -> str:
    # If the gateway started without a config file, the text is empty, which means the default settings.
    return "{}" if is_empty(compiled.text) else compiled.text


def _document_of(version: Version) -> Document | None:
    return None if version.document is None else stored.from_stored(version.document, f"version {version.number}")


def _stored_items(settings: Gateway) -> Iterator[str]:
    """Yield a line for each route and each named item of the stored settings. Routes include what they inherit."""
    plain = masking.dump(settings, exclude_defaults=True)
    for path in stored.STORED:
        value = functools.reduce(lambda section, key: section.get(str(key), {}), path, plain)
        if path == ("routes",):
            yield from (f"route: {json.dumps(route)}" for route in value)
        elif path[-1] in ("upstreams", "providers", "rate_limits", "plans"):
            yield from (f"{dotted((*path, name))}: {json.dumps(value[name])}" for name in sorted(value))
        elif path[0] in plain:
            yield f"{dotted(path)}: {json.dumps(value)}"
