"""`fastcore gateway consumers`: manages the consumers of a running gateway through its control plane."""

import argparse
import hashlib
import json
import os
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, CommandError
from fastcore_services.cli.commands.common import command, flags
from fastcore_services.cli.control_client import ControlClient, add_control_flags
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.gateway.config import checked
from fastcore_services.gateway.serving import CONFIG_VARIABLE

BATCH = 1000
EXAMPLES = """\
  fastcore gateway consumers create acme --plan free       print the consumer and, this once, its key
  fastcore gateway consumers change acme --plan paid --groups partners,beta
  fastcore gateway consumers list acm
  fastcore gateway consumers add-key acme --from-stdin     import an existing key
  fastcore gateway consumers revoke-key acme 3f9a1c0b77de
  fastcore gateway consumers load consumers.jsonl

Results are printed as one JSON object per line."""
LOAD_EXAMPLES = """\
  Each line is a consumer. A new one without "keys" gets a generated key, which is printed once.

  {"name": "acme", "plan": "paid", "groups": ["partners"], "keys": [{"key": "an-existing-key"}, {"sha256": "..."}]}
  {"name": "initech", "plan": "free"}"""

Call = Callable[..., Any]


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    """Register the `consumers` subcommand."""
    parent = command(subparsers, "consumers", "Manage the consumers and API keys of a running gateway.", EXAMPLES)
    actions = parent.add_subparsers(metavar="ACTION", dest="action", required=True)
    for name, summary in {
        "list": "List the consumers.",
        "show": "Show a consumer and the IDs of its keys.",
        "create": "Create a consumer with one key.",
        "change": "Change a consumer's plan, groups or scopes.",
        "delete": "Delete a consumer and revoke its keys.",
        "add-key": "Give a consumer another key.",
        "revoke-key": "Revoke one key.",
        "load": "Create or change the consumers in a file. Nothing changes if a line is invalid.",
    }.items():
        parser = command(actions, name, summary, LOAD_EXAMPLES if name == "load" else EXAMPLES)
        parser.set_defaults(run=run)
        if name == "list":
            parser.add_argument("search", nargs="?", default="", help="part of a name, or a plan or group")
        elif name == "load":
            parser.add_argument("file", help="a JSON Lines file, or - for standard input")
        else:
            parser.add_argument("name", help="the consumer's name")
        if name == "revoke-key":
            parser.add_argument("id", help="the key's ID, as `show` prints it")
        if name in ("create", "change"):
            parser.add_argument("--plan", required=name == "create", help="one of the `plans` in the config file")
            for field in ("groups", "scopes"):
                parser.add_argument(f"--{field}", metavar="A,B", type=_words, help=f"all of the consumer's {field}")
        if name in ("create", "add-key"):
            parser.add_argument("--from-stdin", action="store_true", help="read the key instead of generating it")
        add_control_flags(parser, "the gateway's config file", "the control plane's address (127.0.0.1:8081)")


def run(arguments: argparse.Namespace) -> int:
    """Perform the action, and return the exit status."""
    with translate_settings_errors():
        settings = checked(arguments.config or os.environ.get(CONFIG_VARIABLE), flags(arguments)).settings
    assert settings is not None
    client = ControlClient(settings, arguments, "gateway")

    def call(method: str, path: str, payload: Any = None) -> Any:
        with client.open(method, f"/consumers{path}", payload) as response:
            result = json.load(response)
        if "detail" in result:
            print(f"warning: {result['detail']}", file=sys.stderr)
        return result

    if arguments.action == "list":
        after = ""
        while True:
            query = urlencode({"search": arguments.search, "after": after, "limit": BATCH})
            page = call("GET", f"?{query}")
            if not page:
                break
            _print(*page)
            after = page[-1]["name"]
    elif arguments.action == "load":
        try:
            data = sys.stdin.buffer.read() if arguments.file == "-" else Path(arguments.file).read_bytes()
        except OSError as error:
            raise CommandError(f"cannot read {arguments.file}: {error.strerror}", NO_INPUT) from None
        _load(call, data.splitlines())
    else:
        _print(call(*_request(arguments)))
    return OK


def _request(arguments: argparse.Namespace) -> tuple[str, str, Any]:
    """Return the method, the path below `/consumers` and the body of the request for an action on one consumer."""
    given = vars(arguments)
    path = "/" + quote(arguments.name, safe="")
    fields = {field: given[field] for field in ("plan", "groups", "scopes") if given.get(field) is not None}
    # An empty object makes the gateway generate the key.
    key = {"key": sys.stdin.readline().rstrip("\r\n")} if given.get("from_stdin") else {}
    return {
        "show": ("GET", path, None),
        "create": ("POST", "", {"name": arguments.name, **fields, "keys": [key]}),
        "change": ("PUT", path, fields),
        "delete": ("DELETE", path, None),
        "add-key": ("POST", f"{path}/keys", key),
        "revoke-key": ("DELETE", f"{path}/keys/{quote(given.get('id', ''), safe='')}", None),
    }[arguments.action]


def _load(call: Call, lines: list[bytes]) -> None:
    """Store the consumers in `lines` of JSON. A dry run comes first, so that an invalid file changes nothing."""
    consumers_by_line: dict[int, Any] = {}
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            consumers_by_line[number] = json.loads(line)
        except ValueError as error:
            raise CommandError(f"line {number}: invalid JSON: {error}", FAILED) from None
    line_numbers = list(consumers_by_line)
    for query in ("?dry_run=true", ""):
        for start in range(0, len(line_numbers), BATCH):
            batch = line_numbers[start : start + BATCH]
            try:
                result = call("PUT", query, [consumers_by_line[number] for number in batch])
                _print(*result["consumers"])
            except CommandError as error:
                # The gateway names a position in the batch, but the user needs the line in the file.
                position = re.search(r"`\$\[(\d+)\]", str(error))
                if not position:
                    raise
                line_number = batch[int(position[1])]
                message = str(error).replace(position[0], "`$")
                raise CommandError(f"line {line_number}: {message}", FAILED) from None
        if query:  # The dry run has just ended.
            _check_repeated_keys(consumers_by_line)


def _check_repeated_keys(consumers: dict[int, Any]) -> None:
    """Raise CommandError if two lines have the same key. A dry run finds this only within one batch."""
    first_line_by_digest: dict[str, int] = {}
    for number, consumer in consumers.items():
        for key in filter(None, consumer.get("keys", ())):  # An empty object stands for a key yet to be generated.
            digest = key.get("sha256", "").lower()
            if not digest:
                digest = hashlib.sha256(key["key"].encode()).hexdigest()
            first_number = first_line_by_digest.setdefault(digest, number)
            if first_number != number:
                raise CommandError(
                    f"line {number}: a key is also on line {first_line_by_digest[digest]} - at `$.keys`", FAILED
                )


def _words(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _print(*documents: Any) -> None:
    sys.stdout.writelines(json.dumps(document) + "\n" for document in documents)
    sys.stdout.flush()
