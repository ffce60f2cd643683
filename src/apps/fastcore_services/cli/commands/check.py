"""`fastcore check`: validates a config file and prints every error with its line number."""

import argparse
import importlib
import json
import os
import sys
from pathlib import Path
from typing import Any

from fastcore_client._shared.exits import CONFIG, OK, USAGE, CommandError
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.loader import Loaded

COUNTED = {"gateway": ("routes", "upstreams"), "tasks": (), "realtime": ("namespaces",), "kv": ()}
"""The settings whose item counts are printed for a valid file, by service."""
MODELS = {"gateway": "config.model.Gateway", "tasks": "config.Tasks", "realtime": "config.Realtime", "kv": "config.Kv"}
"""Where each service's package defines its settings model."""
EXAMPLES = """\
  fastcore check -c gateway.yaml             print each error as FILE:LINE:COLUMN: KEY: MESSAGE
  fastcore check -c realtime.yaml --service realtime     check the file of another service
  fastcore check --schema > gateway.schema.json    for editors: # yaml-language-server: $schema=gateway.schema.json"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `check` command."""
    parser = command(subparsers, "check", SUMMARIES["check"], EXAMPLES)
    parser.add_argument(
        "-c", "--config", metavar="FILE", help="the config file (or environment FASTCORE_<SERVICE>_CONFIG)"
    )
    parser.add_argument(
        "--service", choices=COUNTED, help="the service that the file configures (gateway, or detected)"
    )
    parser.add_argument("--schema", action="store_true", help="print the JSON Schema of the file instead")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Validate the config file or print the schema, and return the exit status."""
    service = arguments.service or "gateway"
    if arguments.schema:
        json.dump(schema(service), sys.stdout, indent=2)
        print()
        return OK
    file = arguments.config or os.environ.get(f"FASTCORE_{service.upper()}_CONFIG")
    if not file:
        raise CommandError("a config file is required: fastcore check -c FILE", USAGE)
    loaded = _load(service, file)
    detected = ""
    hint = ""
    if loaded.settings is None and arguments.service is None:
        candidates = _better_matches(loaded, file)
        valid = [name for name, other in candidates.items() if other.settings is not None]
        # The file is not a valid gateway config, and --service was not given. Accept it as another service's config
        # only if that is unambiguous, so that a broken gateway config is never reported as valid.
        is_for_gateway = not arguments.config or "gateway" in Path(file).name.lower()
        if len(valid) == 1 and _unknown_keys(loaded) and not is_for_gateway:
            [service] = valid
            loaded = candidates[service]
            detected = f" as a {service} config"
        elif candidates:
            options = " or ".join(f"--service {name}" for name in candidates)
            hint = f" as a gateway config; if it is for another service, use {options}"
    for warning in loaded.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    if loaded.settings is None:
        for problem in loaded.problems:
            print(problem, file=sys.stderr)
        count = len(loaded.problems)
        noun = "error" if count == 1 else "errors"
        raise CommandError(f"{file} failed validation with {count} {noun}{hint}", CONFIG)
    counts = ", ".join(f"{len(getattr(loaded.settings, name))} {name}" for name in COUNTED[service])
    summary = f" ({counts})" if counts else ""
    print(f"{file}: ok{detected}{summary}")
    if service == "gateway":
        _print_public_routes(loaded.settings)
    return OK


def _print_public_routes(settings: Any) -> None:
    # Imported lazily, because the other commands do not need the gateway's modules.
    from fastcore_services.gateway.config.exposure import describe_public_routes

    routes = describe_public_routes(settings)
    print("reachable without credentials:" if routes else "reachable without credentials: nothing")
    for route in routes:
        print(f"  {route}")


def _load(service: str, file: str) -> Loaded[Any]:
    with translate_settings_errors():
        loaded: Loaded[Any] = importlib.import_module(f"fastcore_services.{service}.config").load_settings(file)
    return loaded


def _unknown_keys(loaded: Loaded[Any]) -> int:
    """Count the config file's top-level keys that the service's settings model does not define."""
    return len(loaded.data.keys() - loaded.model.model_fields.keys())


def _better_matches(gateway: Loaded[Any], file: str) -> dict[str, Loaded[Any]]:
    """Guess which service the config `file` is for, after it has failed validation as a gateway config.

    `gateway` is that failed result. Returns {service name: load result} for the services with the fewest unknown keys
    and errors, or {} if none fits better than the gateway.
    """

    def mismatch(loaded: Loaded[Any]) -> tuple[int, int]:
        return _unknown_keys(loaded), len(loaded.problems)

    others = {name: _load(name, file) for name in COUNTED if name != "gateway"}
    best = min(map(mismatch, others.values()))
    if best >= mismatch(gateway):
        return {}
    return {name: loaded for name, loaded in others.items() if mismatch(loaded) == best}


def schema(service: str) -> dict[str, object]:
    """Return the JSON Schema (2020-12) of a service's config file."""
    module, name = MODELS[service].rsplit(".", 1)
    model = getattr(importlib.import_module(f"fastcore_services.{service}.{module}"), name)
    described = model.model_json_schema(mode="validation")
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **described}
