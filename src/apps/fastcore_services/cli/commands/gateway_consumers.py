"""`fastcore gateway consumers`: manages the consumers of a running gateway through its control plane."""

import argparse
import hashlib
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, USAGE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.gateway_access import add_gateway_flags, config_file, connect

BATCH = 1000
BATCH_BYTES = 2 << 20  # The API accepts 8 MB, and escaping can triple the size of a line.
ACTIONS = {
    "list": "List the consumers.",
    "show": "Show a consumer, its usage and the IDs of its keys.",
    "create": "Create a consumer with one key.",
    "change": "Change a consumer's plan, groups or scopes.",
    "suspend": "Refuse a consumer's requests with 403. It keeps its keys.",
    "resume": "End a consumer's suspension.",
    "delete": "Delete a consumer and revoke its keys.",
    "add-key": "Give a consumer another key.",
    "change-key": "Change the label or expiry of a key.",
    "revoke-key": "Revoke one key.",
    "export": "Print all consumers with the hashes of their keys, in the form that `load` reads.",
    "load": "Create or change the consumers in a file. Nothing changes if a line is invalid.",
}
EXAMPLES = """\
  fastcore gateway consumers create acme --plan free       print the consumer and, this once, its key
  fastcore gateway consumers change acme --plan paid --groups partners,beta
  fastcore gateway consumers list acm
  fastcore gateway consumers suspend acme
  fastcore gateway consumers add-key acme --label ci --expires 2030-02-01
  fastcore gateway consumers add-key acme --from-stdin     import an existing key
  fastcore gateway consumers change-key acme 3f9a1c0b77de --expires never
  fastcore gateway consumers revoke-key acme 3f9a1c0b77de
  fastcore gateway consumers export > consumers.jsonl
  fastcore gateway consumers load consumers.jsonl

Results are printed as one JSON object per line. Except for `export`, FASTCORE_GATEWAY_CONSUMERS_TOKEN can take the
place of the control_token."""
LOAD_EXAMPLES = """\
  Each line is a consumer. A new one without "keys" gets a generated key, which is printed once.

  {"name": "acme", "plan": "paid", "groups": ["partners"], "keys": [{"key": "an-existing-key"}, {"sha256": "..."}]}
  {"name": "initech", "plan": "free"}"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `consumers` subcommand."""
    parent = command(subparsers, "consumers", "Manage the consumers and API keys of a running gateway.", EXAMPLES)
    actions = parent.add_subparsers(metavar="ACTION", dest="action", required=True)
    for name, summary in ACTIONS.items():
        parser = command(actions, name, summary, LOAD_EXAMPLES if name == "load" else EXAMPLES)
        parser.set_defaults(run=run)
        _add_arguments(parser, name)
        add_gateway_flags(parser)


def _add_arguments(parser: argparse.ArgumentParser, action: str) -> None:
    if action == "list":
        parser.add_argument("search", nargs="?", default="", help="part of a name, or a plan or group")
    elif action == "load":
        parser.add_argument("file", help="a JSON Lines file, or - for standard input")
    elif action != "export":
        parser.add_argument("name", help="the consumer's name")
    if action in ("change-key", "revoke-key"):
        parser.add_argument("id", help="the key's ID, as `show` prints it")
    if action in ("create", "change"):
        parser.add_argument("--plan", required=action == "create", help="one of the configuration's `plans`")
        for field in ("groups", "scopes"):
            parser.add_argument(f"--{field}", metavar="A,B", type=_words, help=f"all of the consumer's {field}")
    if action in ("create", "add-key"):
        parser.add_argument("--from-stdin", action="store_true", help="read the key instead of generating it")
    if action in ("create", "add-key", "change-key"):
        parser.add_argument("--label", metavar="TEXT", help="a note that tells the key from the consumer's others")
        parser.add_argument(
            "--expires", metavar="TIME", help="when the key ends: 2030-02-01 (00:00 UTC), 2030-02-01T12:00:00Z or never"
        )


def run(arguments: argparse.Namespace) -> int:
    """Perform the action, and return the exit status."""
    client = connect(arguments, config_file(arguments), accepts_consumers_token=arguments.action != "export")
    if arguments.action == "list":
        for page in client.pages("/consumers?" + urlencode({"search": arguments.search, "limit": BATCH})):
            _print(*page)
    elif arguments.action == "export":
        for page in client.pages(f"/export/consumers?limit={BATCH}"):
            _print(*page)
    elif arguments.action == "load":
        try:
            data = sys.stdin.buffer.read() if arguments.file == "-" else Path(arguments.file).read_bytes()
        except OSError as error:
            raise CommandError(f"cannot read {arguments.file}: {error.strerror}", NO_INPUT) from None
        _load(client, data.splitlines())
    else:
        _print(_call(client, *_request(arguments)))
    return OK


def _call(client: ControlClient, method: str, path: str, payload: Any) -> Any:
    result = client.call(method, f"/consumers{path}", payload)
    if "detail" in result:
        print(f"warning: {result['detail']}", file=sys.stderr)
    return result


def _request(arguments: argparse.Namespace) -> tuple[str, str, Any]:
    """Return the method, the path below `/consumers` and the body of the request for an action on one consumer."""
    given = {name: value for name, value in vars(arguments).items() if value is not None}
    path = "/" + quote(arguments.name, safe="")
    key_path = f"{path}/keys/{quote(given.get('id', ''), safe='')}"
    fields: dict[str, Any] = {field: given[field] for field in ("plan", "groups", "scopes") if field in given}
    key: dict[str, Any] = {field: given[field] for field in ("label", "expires") if field in given}
    if key.get("expires") == "never":
        key["expires"] = None
    if given.get("from_stdin"):  # Otherwise the gateway generates the key.
        key["key"] = sys.stdin.readline().rstrip("\r\n")
    if arguments.action == "change-key" and not key:
        raise CommandError("change-key requires --label or --expires", USAGE)
    requests: dict[str, tuple[str, str, Any]] = {
        "show": ("GET", path, None),
        "create": ("POST", "", {"name": arguments.name, **fields, "keys": [key]}),
        "change": ("PUT", path, fields),
        "suspend": ("PUT", path, {"suspended": True}),
        "resume": ("PUT", path, {"suspended": False}),
        "delete": ("DELETE", path, None),
        "add-key": ("POST", f"{path}/keys", key),
        "change-key": ("PUT", key_path, key),
        "revoke-key": ("DELETE", key_path, None),
    }
    return requests[arguments.action]


def _load(client: ControlClient, lines: list[bytes]) -> None:
    """Store the consumers in `lines` of JSON. A dry run comes first, so that an invalid file changes nothing."""
    consumers_by_line: dict[int, Any] = {}
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            consumers_by_line[number] = json.loads(line)
        except ValueError as error:
            raise CommandError(f"line {number}: invalid JSON: {error}", FAILED) from None
    batches = list(_batches({number: len(lines[number - 1]) for number in consumers_by_line}))
    for query in ("?dry_run=true", ""):
        for batch in batches:
            try:
                result = _call(client, "PUT", query, [consumers_by_line[number] for number in batch])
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


def _batches(bytes_by_line: dict[int, int]) -> Iterator[list[int]]:
    """Yield the numbers of the lines in groups that each fit into one request."""
    batch: list[int] = []
    batch_bytes = 0
    for number, size in bytes_by_line.items():
        batch.append(number)
        batch_bytes += size
        if len(batch) == BATCH or batch_bytes >= BATCH_BYTES:
            yield batch
            batch = []
            batch_bytes = 0
    if batch:
        yield batch


def _check_repeated_keys(consumers: dict[int, Any]) -> None:
    """Raise CommandError if two lines have the same key. A dry run finds this only within one batch."""
    first_line_by_digest: dict[str, int] = {}
    for number, consumer in consumers.items():
        for key in consumer.get("keys", ()):
            if "sha256" in key:
                digest = key["sha256"].lower()
            elif "key" in key:
                digest = hashlib.sha256(key["key"].encode()).hexdigest()
            else:  # The key is yet to be generated.
                continue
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
