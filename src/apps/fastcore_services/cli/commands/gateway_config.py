"""`fastcore gateway apply`, `rollback`, `versions` and `status`: the configuration of all gateways on one store."""

import argparse
import shlex
import sys
import time
from typing import Any

from fastcore_client._shared.arguments import positive
from fastcore_client._shared.exits import FAILED, OK, UNAVAILABLE, CommandError
from fastcore_services.cli.commands.common import command, format_table
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.gateway_access import add_gateway_flags, config_file, connect
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.gateway.config.stored import Upload, parse_upload

POLL_SECONDS = 0.25

APPLY = """\
  fastcore gateway apply gateway.yaml --dry-run            check the file, and show what would change
  fastcore gateway apply gateway.yaml                      take the address and the token from the same file
  fastcore gateway apply routes.yaml --control gateway-1:8081

The routes, defaults, upstreams, auth providers, rate limits, plans, ip_filter and https_redirect of FILE and its
includes become a new version in the store. From then on they replace those in each gateway's own config file.
References such as ${SECRET} are stored as written, and each gateway resolves them. This requires a control_token."""
ROLLBACK = """\
  fastcore gateway rollback -c gateway.yaml                undo the last change
  fastcore gateway rollback 12 -c gateway.yaml --dry-run   show what a return to version 12 would change
  fastcore gateway rollback 0 -c gateway.yaml              let each gateway use its own config file again

The earlier version is stored again under a new number, so a second rollback without VERSION undoes the first."""
VERSIONS = "  fastcore gateway versions -c gateway.yaml"
STATUS = """\
  fastcore gateway status -c gateway.yaml

A gateway is `current` if it serves the current version, `pending` while it applies it, `failed` if it cannot, and
`silent` if it has stopped reporting to the store. The hash also covers most settings of its own config file."""
CHANGE_STATUSES = """\
exit status: 0 every gateway that reports to the store has the version; 1 one has failed or is still pending, or the
change was refused; 66 a file is unreadable; 69 the gateway or its store is unavailable; 78 invalid settings"""
STATUS_STATUSES = """\
exit status: 0 the gateways that report to the store agree; 1 they differ, or one has failed or is pending; 69 the
gateway or its store is unavailable"""

Gateways = list[dict[str, Any]]


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the subcommands."""
    summary = "Store a config file as a new version, and wait until all gateways serve it."
    parser = command(subparsers, "apply", summary, APPLY, CHANGE_STATUSES)
    parser.add_argument("file", metavar="FILE", help="the config file to apply")
    _add_change_flags(parser)
    add_gateway_flags(parser, "the config file with the control plane's address and token (default: the applied one)")
    parser.set_defaults(run=apply)

    summary = "Return all gateways to an earlier version of the configuration."
    parser = command(subparsers, "rollback", summary, ROLLBACK, CHANGE_STATUSES)
    parser.add_argument("version", metavar="VERSION", nargs="?", type=int, help="default: the previous version")
    _add_change_flags(parser)
    add_gateway_flags(parser)
    parser.set_defaults(run=roll_back)

    parser = command(subparsers, "versions", "List the stored versions of the configuration.", VERSIONS)
    add_gateway_flags(parser)
    parser.set_defaults(run=list_versions)

    summary = "List the gateways that use the store, and check that their configurations agree."
    parser = command(subparsers, "status", summary, STATUS, STATUS_STATUSES)
    add_gateway_flags(parser)
    parser.set_defaults(run=show_status)


def _add_change_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--dry-run", action="store_true", help="only check the change and show its difference")
    parser.add_argument(
        "--timeout", metavar="SECONDS", type=positive, default=60, help="how long to wait for the gateways (60)"
    )


# --- Changing ---


def apply(arguments: argparse.Namespace) -> int:
    """Run `fastcore gateway apply`, and return its exit status."""
    with translate_settings_errors():
        text = read_settings(arguments.file)
        _, included = parse_upload(Upload(arguments.file, text, {}))
    files = {"name": arguments.file, "text": text, "included": {path: data.decode() for path, data in included.items()}}
    return _change(arguments, arguments.config or arguments.file, "/config/apply", files)


def roll_back(arguments: argparse.Namespace) -> int:
    """Run `fastcore gateway rollback`, and return its exit status."""
    return _change(arguments, config_file(arguments), "/config/rollback", {"version": arguments.version})


def _change(arguments: argparse.Namespace, config: str | None, path: str, payload: dict[str, Any]) -> int:
    """Show a change, make it, and wait for the gateways. `config` is the file that names the control plane."""
    client = connect(arguments, config)
    preview = client.call("POST", f"{path}?dry_run=true", payload)
    _print_preview(client, preview, payload)
    if arguments.dry_run:
        print("dry run: nothing has been stored")
        return OK

    # The condition ensures that the difference that has been shown is the one that is made.
    reply = client.call("POST", path, payload, {"If-Match": f'"{preview["version"]}"'})
    version = reply["version"]
    if reply["changed"]:
        print(f"stored version {version}", flush=True)
    gateways = reply["gateways"]
    if not reply["active"]:
        gateways = _await_gateways(client, version, arguments.timeout)
    _print_gateways(gateways)
    if problems := _find_problems(gateways, version):
        if version > 0:
            problems.append(f"to undo the change, run: {_rollback_command(arguments, config, version - 1)}")
        raise CommandError("\n".join([f"version {version} is current, but not on every gateway", *problems]), FAILED)
    return OK


def _print_preview(client: ControlClient, preview: dict[str, Any], payload: dict[str, Any]) -> None:
    if not preview["changed"]:
        print(f"no change: version {preview['version']} has these settings already")
    elif preview["diff"]:
        print(*preview["diff"], sep="\n")
    elif _involves_own_files(client, preview["version"], payload):
        print("no visible setting differs from the gateway's own config file")
    else:
        print("no visible setting changes: only secrets or their spelling differ")
    sys.stdout.flush()
    for warning in preview["warnings"]:
        print(f"warning: {warning}", file=sys.stderr)


def _involves_own_files(client: ControlClient, in_force: int, payload: dict[str, Any]) -> bool:
    """Return whether the gateways use their own config files before or after the change in `payload`."""
    involved = {in_force}
    if "version" in payload:
        involved.add(in_force - 1 if payload["version"] is None else payload["version"])
    history = client.call("GET", "/config/history")
    return 0 in involved or any(entry["uses_files"] and entry["version"] in involved for entry in history)


def _await_gateways(client: ControlClient, version: int, seconds: float) -> Gateways:
    """Return the gateways once none is pending, or after `seconds`. Raises CommandError if their state is unknown."""
    deadline = time.monotonic() + seconds
    while True:
        is_last_attempt = time.monotonic() >= deadline
        try:
            fleet = client.call("GET", "/gateways")
        except CommandError as error:
            if is_last_attempt or error.status != UNAVAILABLE:
                message = f"version {version} is stored, but it is unknown which gateways have it: {error}"
                raise CommandError(message, error.status) from None
        else:
            if fleet["version"] != version:
                raise CommandError(f"version {version} was stored, but now {fleet['version']} is current", FAILED)
            gateways: Gateways = fleet["gateways"]
            if is_last_attempt or all(gateway["state"] != "pending" for gateway in gateways):
                return gateways
        time.sleep(POLL_SECONDS)


def _rollback_command(arguments: argparse.Namespace, config: str | None, version: int) -> str:
    """Return the command that restores `version` through the same control plane."""
    words = ["fastcore", "gateway", "rollback", str(version)]
    options = {"-c": config, "--control": arguments.control, "--ca": arguments.ca, "--cert": arguments.cert}
    for flag, value in options.items():
        if value:
            words += [flag, value]
    if arguments.tls:
        words.append("--tls")
    return shlex.join(words)


# --- Reading ---


def list_versions(arguments: argparse.Namespace) -> int:
    """Run `fastcore gateway versions`, and return its exit status."""
    history = connect(arguments, config_file(arguments)).call("GET", "/config/history")
    if not history:
        print("no version is stored, so each gateway uses its own config file")
        return OK
    rows = [("VERSION", "STORED", "BY", "SOURCE")]
    for entry in history:
        source = entry["source"]
        if entry["uses_files"]:
            source += " (each gateway's own config file)"
        rows.append((str(entry["version"]), entry["at"], entry["by"], source))
    print(*format_table(rows, text_columns=len(rows[0])), sep="\n")
    return OK


def show_status(arguments: argparse.Namespace) -> int:
    """Run `fastcore gateway status`, and return its exit status."""
    fleet = connect(arguments, config_file(arguments)).call("GET", "/gateways")
    _print_gateways(fleet["gateways"])
    problems = _find_problems(fleet["gateways"], fleet["version"])
    if not problems and _have_different_hashes(fleet["gateways"]):
        problems.append("the hashes are not equal; compare the gateways' own config files and environments")
    if problems:
        raise CommandError("\n".join(["the gateways do not all serve the same, current configuration", *problems]))
    return OK


def _print_gateways(gateways: Gateways) -> None:
    """Print a table of the gateways, and a warning for each silent one."""
    rows = [("GATEWAY", "STATE", "VERSION", "HASH")]
    for gateway in gateways:
        version = "-" if gateway["version"] is None else str(gateway["version"])
        rows.append((gateway["name"], gateway["state"], version, gateway["hash"] or "-"))
    print(*format_table(rows, text_columns=len(rows[0])), sep="\n", flush=True)
    for gateway in gateways:
        if gateway["state"] == "silent":
            print(
                f"warning: {gateway['name']} has been silent for {gateway['silent_seconds']:.0f} s; if it is still "
                "running, it serves its last configuration until it reaches the store again",
                file=sys.stderr,
            )


def _find_problems(gateways: Gateways, version: int) -> list[str]:
    """Describe each gateway that reports to the store but does not serve `version`."""
    problems = []
    for gateway in gateways:
        if gateway["state"] == "failed":
            problems.append(f"{gateway['name']} has failed to apply version {version}: {gateway['error']}")
        elif gateway["state"] == "pending":
            problems.append(f"{gateway['name']} has not applied version {version} yet")
    return problems


def _have_different_hashes(gateways: Gateways) -> bool:
    return len({gateway["hash"] for gateway in gateways if gateway["state"] != "silent"}) > 1
