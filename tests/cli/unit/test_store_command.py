"""The output and exit statuses of `fastcore store`."""

import io
import json
from pathlib import Path

import pytest

from fastcore.lsm import Store
from fastcore_services.cli.dump_format import escaped, json_line, text_line, unescaped
from fastcore_services.cli.main import main
from fastcore_services.common.runtime import progress as progress_module
from fastcore_services.common.runtime.progress import Progress, readable_bytes

ACTIONS = ("verify", "stats", "dump", "repair", "checkpoint", "backup", "restore")


def fill(path: Path, n: int = 3000) -> None:
    with Store(path, memtable_bytes=256 << 10, segment_bytes=1 << 20) as store:
        for i in range(n):
            store.put(b"key%06d" % i, b"value %d" % i + b"." * 100)
        store.keyspace("users").put(b"\xff\x00", b"tab\there")
        store.keyspace("users").put("schlüssel".encode(), b"\xfe")
        store.flush()
        store.keyspace("users").flush()


@pytest.fixture
def store_dir(tmp_path: Path) -> Path:
    fill(tmp_path / "store")
    return tmp_path / "store"


def first_table(store_dir: Path) -> Path:
    return min(store_dir.glob("*.tbl"))


def damage(file: Path, at: int) -> None:
    data = bytearray(file.read_bytes())
    data[at] ^= 1
    file.write_bytes(data)


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]):
    def run_(*args: object) -> tuple[int, str, str]:
        capsys.readouterr()
        status = main(["store", *map(str, args)])
        captured = capsys.readouterr()
        return status, captured.out, captured.err

    return run_


@pytest.mark.parametrize("args", [["-h"], *([action, "--help"] for action in ACTIONS)])
def test_help_lists_examples_and_exit_statuses(args, capsys):
    with pytest.raises(SystemExit) as exit_:
        main(["store", *args])
    assert exit_.value.code == 0
    out = capsys.readouterr().out
    assert "examples:" in out and "  fastcore store " in out and "1 damage was found" in out


@pytest.mark.parametrize(
    "args", [[], ["nonsense"], ["verify"], ["dump", "x", "--limit", "0"], ["dump", "x", "--prefix", "\\q"]]
)
def test_invalid_usage_exits_with_status_2(args, capsys):
    with pytest.raises(SystemExit) as exit_:
        main(["store", *args])
    assert exit_.value.code == 2


def test_verify_accepts_an_intact_store(store_dir, run):
    status, out, err = run("verify", store_dir)
    assert status == 0 and err == ""
    assert out.splitlines()[-1].startswith(f"{store_dir}: ok (2 keyspaces, ") and "3,002 entries" in out
    status, out, _ = run("verify", store_dir, "--json")
    report = json.loads(out)
    assert status == 0 and report["ok"] and report["entries"] == 3002 and report["problems"] == []


def test_verify_reports_damage_and_next_steps(store_dir, run):
    table = first_table(store_dir)
    damage(table, 300)
    status, out, _ = run("verify", store_dir)
    assert status == 1
    assert f"{table.name}:0: data block checksum mismatch" in out
    assert "fastcore store restore" in out and f"fastcore store repair {store_dir}" in out
    status, out, _ = run("verify", store_dir, "--json")
    assert status == 1 and json.loads(out)["problems"][0]["file"] == table.name


def test_store_repair_refuses_a_store_that_belongs_to_a_kv_node_and_recommends_kv_repair(store_dir, run, tmp_path):
    store = store_dir.rename(tmp_path / "available")
    store_dir.symlink_to(store)
    damage(first_table(store), 300)
    (tmp_path / "available.expected").touch()
    before = {file: file.read_bytes() for file in store.iterdir()}
    advice = f"fastcore kv repair --data {tmp_path}"
    for path in store, store_dir:
        status, _, error = run("repair", path)
        assert status == 2 and advice in error
    assert {file: file.read_bytes() for file in store.iterdir()} == before
    assert advice in run("verify", store)[1]
    (tmp_path / "available.expected").unlink()
    assert "repaired" in run("repair", store)[1], "the directory's name alone must not block a repair"


def test_repair_salvages_a_damaged_table(tmp_path, run):
    store_dir = tmp_path / "store"
    with Store(store_dir, memtable_bytes=256 << 10) as store:
        store.keyspace("users").put(b"unflushed", b"")  # This write keeps the log from being truncated.
        for i in range(3000):
            store.put(b"key%06d" % i, b"." * 100)
        store.flush()
    damage(first_table(store_dir), 300)
    status, out, _ = run("repair", store_dir)
    assert status == 0  # Nothing is lost, because the log still has the table's entries.
    assert f"{store_dir}: repaired (" in out and "1 table salvaged" in out and f"moved to {store_dir / 'lost'}" in out
    assert (store_dir / "lost").is_dir()
    assert run("verify", store_dir)[0] == 0
    status, out, _ = run("repair", store_dir)
    assert status == 0 and "nothing is damaged" in out
    status, out, _ = run("dump", store_dir)
    assert len(out.splitlines()) == 3000


def test_repair_reports_lost_key_ranges(tmp_path, run):
    store_dir = tmp_path / "store"
    with Store(store_dir, memtable_bytes=256 << 10, segment_bytes=64 << 10) as store:
        for i in range(3000):
            store.put(b"key%06d" % i, b"." * 100)
            if i % 500 == 499:
                store.flush()
    damage(first_table(store_dir), 300)
    status, out, _ = run("repair", store_dir, "--json")
    report = json.loads(out)
    assert status == 1 and report["changed"] and report["bytes_lost"] > 0
    (loss,) = report["losses"]
    assert loss["keyspace"] == "default" and loss["first"]["key"].startswith("key0000")
    damage(min(store_dir.glob("*.tbl")), 300)
    status, out, _ = run("repair", store_dir)
    assert status == 1 and "lost: 0000" in out and "of keyspace default" in out


def test_store_subcommands_recommend_repair_when_the_manifest_is_damaged(store_dir, run):
    damage(next(store_dir.glob("MANIFEST-*")), 40)
    for args in (["stats", store_dir], ["dump", store_dir], ["backup", store_dir, store_dir.parent / "backups"]):
        status, out, err = run(*args)
        assert status == 1 and out == ""
        assert err.startswith("fastcore: ") and "damaged" in err and "repair" in err
    assert run("repair", store_dir)[0] == 0
    status, out, _ = run("stats", store_dir)
    assert status == 0 and "users" in out


def test_missing_or_locked_store_exits_with_status_2(store_dir, run, tmp_path):
    for action in ("verify", "repair", "stats", "dump"):
        status, _, err = run(action, tmp_path / "nothing")
        reason = "there is no such directory" if action in ("stats", "dump") else "the store does not exist"
        assert status == 2 and f"nothing: {reason}" in err
        (tmp_path / "empty").mkdir(exist_ok=True)
        status, _, err = run(action, tmp_path / "empty")
        assert status == 2 and "empty: the store does not exist" in err
    assert list((tmp_path / "empty").iterdir()) == []
    with Store(store_dir):
        for action in ("verify", "repair", "stats", "dump"):
            status, _, err = run(action, store_dir)
            assert status == 2 and "the store is already open" in err and "stop the program" in err


def test_stats_prints_entry_counts_as_table_and_json(store_dir, run):
    status, out, _ = run("stats", store_dir)
    assert status == 0
    lines = out.splitlines()
    assert lines[0].split() == ["keyspace", "level", "tables", "bytes", "entries", "deletions"]
    rows = [line.split() for line in lines[1:] if line.startswith(("default", "users"))]
    assert sum(int(row[-2].replace(",", "")) for row in rows if row[0] == "default") == 3000
    status, out, _ = run("stats", store_dir, "--json")
    stats = json.loads(out)
    levels = stats["keyspaces"]["default"]["levels"]
    assert status == 0 and sum(level["entries"] for level in levels) == 3000 and stats["log"]["end"] > 0


def test_dump_applies_range_keyspace_and_format_options(store_dir, run):
    status, out, _ = run("dump", store_dir, "--prefix", "key00001", "--limit", "3")
    assert status == 0
    assert [line.split("\t")[0] for line in out.splitlines()] == ["key000010", "key000011", "key000012"]
    _, out, _ = run("dump", store_dir, "--from", "key002998")
    assert [line.split("\t")[0] for line in out.splitlines()] == ["key002998", "key002999"]
    _, out, _ = run("dump", store_dir, "--to", "key000002", "--reverse")
    assert [line.split("\t")[0] for line in out.splitlines()] == ["key000001", "key000000"]
    _, out, _ = run("dump", store_dir, "--keyspace", "users")
    assert out == "schlüssel\t\\xfe\n\\xff\\x00\ttab\\there\n"
    _, out, _ = run("dump", store_dir, "--keyspace", "users", "--format", "json")
    assert list(map(json.loads, out.splitlines())) == [
        {"key": "schlüssel", "value_base64": "/g=="},
        {"key_base64": "/wA=", "value": "tab\there"},
    ]
    _, out, _ = run("dump", store_dir, "--keyspace", "users", "--prefix", "\\xff")
    assert out == "\\xff\\x00\ttab\\there\n"
    status, _, err = run("dump", store_dir, "--keyspace", "nobody")
    assert status == 2 and "available keyspaces: default, users" in err
    assert run("dump", store_dir, "--prefix", "a", "--from", "b")[0] == 2


def test_checkpoint_backup_and_restore_preserve_the_contents(store_dir, run, tmp_path):
    status, out, _ = run("checkpoint", store_dir, tmp_path / "copy")
    assert status == 0 and "copy: created a checkpoint" in out
    assert run("dump", tmp_path / "copy")[1] == run("dump", store_dir)[1]
    status, _, err = run("checkpoint", store_dir, tmp_path / "copy")
    assert status == 2 and "the checkpoint path already exists" in err
    backups = tmp_path / "backups"
    for number in (1, 2, 3):
        status, out, _ = run("backup", store_dir, backups, "--keep", 2)
        assert status == 0 and f"backup {number} " in out
    assert "removed: 1" in out
    status, out, _ = run("backup", "--list", backups)
    assert status == 0 and [line.split()[0] for line in out.splitlines()] == ["2", "3"]
    assert run("backup", backups)[0] == 2
    status, out, _ = run("restore", backups, tmp_path / "new", "--number", 2)
    assert status == 0 and "restored from backup 2" in out
    assert run("dump", tmp_path / "new")[1] == run("dump", store_dir)[1]
    status, _, err = run("restore", backups, tmp_path / "newer", "--number", 1)
    assert status == 2 and "available backups are 2, 3" in err
    damage(min((backups / "tables").iterdir()), 300)
    status, _, err = run("restore", backups, tmp_path / "newer")
    assert status == 1 and "the backup is damaged" in err


@pytest.mark.parametrize(
    "data", [b"", b"plain", b"\\", b"\\n", b"\n\r\t", bytes(range(256)), "ü€\u202e\U0001f600".encode(), b"\xed\xa0\x80"]
)
def test_escaped_bytes_round_trip(data):
    line = text_line(data, data)
    assert line.count("\t") == 1 and line.replace("\t", "").isprintable()
    assert unescaped(escaped(data)) == data
    assert "\n" not in json_line(data, data)


def test_progress_draws_and_clears_a_bar_on_a_terminal(monkeypatch):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

    now = 100.0
    monkeypatch.setattr("tqdm.std.time", lambda: now)
    screen = Terminal()
    with Progress("verify", screen) as progress:
        progress(0, 1 << 30)
        assert screen.getvalue() == ""  # The bar appears only after a delay.
        now += 2
        progress(1 << 29, 1 << 30)
        progress((1 << 29) + 1, 1 << 30)  # This update is too soon to be drawn.
    drawn = screen.getvalue()
    assert drawn.count("verify:") == 1 and drawn.endswith(" " * len(drawn.split("\r")[1]) + "\r")
    assert " 50%|" in drawn and "512M/1.00G [00:02<00:02, 268MB/s]" in drawn


def test_progress_prints_a_line_per_ten_percent_without_a_terminal(monkeypatch):
    now = 100.0
    monkeypatch.setattr(progress_module.time, "monotonic", lambda: now)
    stream = io.StringIO()
    with Progress("backup", stream) as progress:
        for done in range(0, 1001, 25):
            now += 1
            progress(done, 1000)
    lines = stream.getvalue().splitlines()
    assert lines == [f"backup: {tenth} % of 0.977KB" for tenth in range(10, 101, 10)]


def test_byte_counts_are_formatted_with_three_digits_and_binary_units():
    assert [readable_bytes(n) for n in (0, 812, 1 << 10, 1300 << 10, 1 << 40, 5000 << 40)] == [
        "0B",
        "812B",
        "1KB",
        "1.27MB",
        "1TB",
        "5000TB",
    ]
