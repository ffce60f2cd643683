"""`fastcore gateway consumers` and `fastcore gateway usage`."""

import csv
import json
from datetime import date

import pytest

from fastcore_services.cli.commands import gateway_usage
from tests.gateway.support.process import CONTROL_TOKEN
from tests.gateway.support.store_contents import add_usage
from tests.gateway.support.store_fleet import StoreFleet, call, status_with

CONSUMERS_TOKEN = "consumers-token"
SETTINGS = f"""
access_log: "off"
consumers_token: {CONSUMERS_TOKEN}
auth: {{providers: {{keys: {{api_keys: {{consumers: true}}}}}}}}
plans: {{free: {{}}, paid: {{}}}}
routes: [{{path: /, auth: keys, respond: {{status: 200}}}}]
"""


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    directory = tmp_path_factory.mktemp("fleet")
    with StoreFleet(directory, str(directory / "store.db")) as fleet:
        yield fleet


@pytest.fixture(scope="module")
def gateway(fleet):
    return fleet.start(SETTINGS)


@pytest.fixture
def consumers(run, gateway, monkeypatch):
    """Return a function that runs an action, and returns the printed documents or else the error."""
    monkeypatch.setenv("FASTCORE_GATEWAY_CONTROL_TOKEN", CONTROL_TOKEN)

    def run_action(*arguments, on=gateway):
        result = run("consumers", *arguments, "-c", on.file)
        return [json.loads(line) for line in result.out.splitlines()] if result.status == 0 else result.err

    return run_action


def write_lines(path, documents):
    path.write_text("\n".join(map(json.dumps, documents)))
    return path


def test_command_loads_a_file_or_names_its_invalid_line(gateway, consumers, tmp_path):
    lines = [{"name": f"bulk{n:04}", "plan": "free", "keys": [{"key": f"bulk-key-{n}"}]} for n in range(1001)]

    def load(*further):
        return consumers("load", write_lines(tmp_path / "file", [*lines, *further]))

    assert "line 1002: the plan must be one of" in load({"name": "x", "plan": "gold"})
    assert "line 1002: a key is also on line 1" in load(lines[0] | {"name": "x"})
    assert consumers("list", "bulk") == []
    loaded = load()
    assert load() == loaded
    assert consumers("list", "BULK") == [consumer | {"usage": {"day": 0, "month": 0}} for consumer in loaded]
    assert status_with(gateway, "bulk-key-1000") == 200
    consumers("revoke-key", "bulk1000", consumers("show", "bulk1000")[0]["keys"][0]["id"])
    assert status_with(gateway, "bulk-key-1000") == 401
    assert status_with(gateway, consumers("add-key", "bulk1000")[0]["key"]) == 200


def test_load_generates_a_key_that_has_only_a_label(gateway, consumers, tmp_path):
    file = write_lines(tmp_path / "file", [{"name": "labelled", "plan": "free", "keys": [{"label": "ci"}]}])
    [key] = consumers("load", file)[0]["keys"]
    assert key["label"] == "ci" and status_with(gateway, key["key"]) == 200


def test_suspension_and_expiry_can_be_undone(gateway, consumers):
    [key] = consumers("create", "acme", "--plan", "free", "--label", "ci", "--expires", "2001-01-01")[0]["keys"]
    assert status_with(gateway, key["key"]) == 401
    assert "requires --label or --expires" in consumers("change-key", "acme", key["id"])
    [changed] = consumers("change-key", "acme", key["id"], "--expires", "never")
    assert (changed["label"], changed["expires"]) == ("ci", None)
    assert consumers("suspend", "acme")[0]["suspended"] and status_with(gateway, key["key"]) == 403
    assert not consumers("resume", "acme")[0]["suspended"] and status_with(gateway, key["key"]) == 200


@pytest.mark.full
def test_export_is_loaded_as_equal_consumers(consumers, start_gateway, tmp_path):
    source, target = (start_gateway(SETTINGS, token=True) for _ in range(2))
    lines = [{"name": f"c{n}", "plan": "free"} for n in range(1001)]
    lines.append({"name": "keyless", "plan": "paid", "groups": ["a"], "scopes": ["b"], "suspended": True, "keys": []})
    # One request could not hold a thousand of these.
    keys = [{"label": "é" * 128, "expires": "2999-01-01"}] * 100
    lines += [{"name": f"large{n}", "plan": "paid", "keys": keys} for n in range(100)]
    key = consumers("load", write_lines(tmp_path / "first", lines), on=source)[0]["keys"][0]["key"]
    exported = consumers("export", on=source)
    assert len(exported) == len(lines)
    consumers("load", write_lines(tmp_path / "export", exported), on=target)
    assert consumers("export", on=target) == exported
    assert consumers("list", on=target) == consumers("list", on=source)
    assert status_with(target, key) == 200


def test_commands_need_only_the_address_and_a_token(gateway, run, monkeypatch, tmp_path):
    file = tmp_path / "gateway.yaml"
    file.write_text(
        f"control: 127.0.0.1:{gateway.control}\ncontrol_token: ${{TOKEN}}\nuser: no-such-user\nstore: ${{DATABASE}}\n"
        "tls: {certificate: /missing.pem, key: /missing.key}\nroutes: [{include: missing.yaml}]\n"
    )
    monkeypatch.setenv("FASTCORE_GATEWAY_METRICS_TOKEN", "${file:/missing}")
    commands = ["consumers", "list", "nobody"], ["usage"], ["consumers", "export"], ["versions"]

    def statuses():
        return [run(*arguments, "-c", file).status for arguments in commands]

    assert statuses() == [78, 78, 78, 78]
    monkeypatch.setenv("FASTCORE_GATEWAY_CONSUMERS_TOKEN", CONSUMERS_TOKEN)
    assert statuses() == [0, 0, 78, 78]
    assert (
        run("consumers", "create", "signup", "--plan", "free", "--control", f"127.0.0.1:{gateway.control}").status == 0
    )
    monkeypatch.setenv("TOKEN", CONTROL_TOKEN)
    assert statuses() == [0, 0, 0, 0]


def test_usage_is_printed_from_all_pages_and_without_formulas(fleet, gateway, run, monkeypatch):
    monkeypatch.setattr(gateway_usage, "PAGE", 2)
    names = ["=1+1", "acme", 'users/a, "b" & c>', "users/x;@SUM(1)", "users/y+z@example.com"]
    for day in 4, 5:
        add_usage(fleet.location, date(2026, 3, day), names)
    credit = {"consumer": "acme", "units": -10, "day": "2026-03-05"}
    assert call(gateway, "POST", "/usage", credit)[0] == 200

    def usage(*arguments):
        return run("usage", "--from", "2026-03", *arguments, "-c", gateway.file)

    rows = [json.loads(line) for line in usage("--by", "day", "--format", "jsonl").out.splitlines()]
    assert [row["consumer"] for row in rows] == 2 * names
    table = list(csv.reader(usage("--format", "csv").out.splitlines()))
    assert [row[1] for row in table] == ["consumer", "'=1+1", *names[1:3], "users/x;'@SUM(1)", names[4]]
    assert table[2] == ["2026-03", "acme", "-4", "2"]
    assert usage("acme").out.splitlines()[1].split() == table[2]
    refused = usage("--to", "2026-02", "--format", "csv")
    assert (refused.status, refused.out) == (1, "") and "must not be before" in refused.err
