"""Writes the data with which the upgrade tests start. It is kept as a record, and only release 0.1.0 can run it.

Run it from the root of this repository, with that release's `fastcore_services` and `fastcore_client` on the path.
"""

import json
import subprocess
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

from msgspec import Raw

from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.core.reports import Done, Failed, Report
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.postgres_server import PostgresServer, binary

NOW = 1_800_000_000_000
DIRECTORY = Path(__file__).parent


def job(jid: str, **members: Any) -> bytes:
    return json.dumps({"jid": jid, "jobtype": "t", "args": [jid], **members}).encode()


def fill(store: Any) -> None:
    """Store jobs in every state, most of them in batches."""
    batch = import_module("fastcore_services.tasks.core.groups").Group
    worker = store.hello("w", {}, NOW)

    def push(jid: str, **members: Any) -> None:
        assert store.push([read_job(job(jid, **members), NOW)], NOW) == [None]

    def start(jid: str, **members: Any) -> None:
        push(jid, queue="started", **members)
        assert len(store.claim(worker, ["started"], 1, NOW)) == 1

    success = job("sum", queue="callbacks", custom={"takes_result": True})
    store.open_group(batch("b-running", NOW, "", job("report", queue="callbacks"), success, True), NOW)
    member = {"bid": "b-running"}
    start("done", custom=member)
    store.report(worker, Report(done=[Done("done", result=Raw(b"1"))]), NOW)
    start("dead", retry=-1, custom=member)
    start("retrying", custom=member)
    store.report(worker, Report(failed=[Failed("dead"), Failed("retrying", retry_in=5)]), NOW)
    start("running", custom={**member, "limit": {"key": "k", "concurrency": 1}})
    push("held back", queue="started", custom={**member, "limit": {"key": "k", "concurrency": 1}})
    assert store.claim(worker, ["started"], 1, NOW) == []
    push("waiting", custom={**member, "unique_for": 3600, "fairness_key": "tenant"})
    store.commit_group("b-running", NOW)

    store.open_group(batch("b-open", NOW, success=b'{"jobtype":"t","args":["no id"],"queue":"callbacks"}'), NOW)
    store.open_group(batch("b-finished", NOW, success=job("enqueued callback")), NOW)
    store.commit_group("b-finished", NOW)

    steps = [{"job": json.loads(job("step 1"))}, {"job": json.loads(job("step 2")), "after": 0}]
    push("workflow", jobtype="fastcore.workflow", args=steps)


def write_directory() -> None:
    with tempfile.TemporaryDirectory() as directory:
        store = EmbeddedStore(directory, now=NOW, segment_bytes=1 << 20)
        fill(store)
        store.close()
        archive = DIRECTORY / "directory.tar.xz"
        subprocess.run(["tar", "--owner=0", "--group=0", "-cJf", archive, "-C", directory, "."], check=True)


def write_dump() -> None:
    server = PostgresServer()
    store = PostgresStore(server.dsn, clock=lambda: NOW)
    fill(store)
    store.close()
    server.run("SELECT fastcore.push(%s)", [job("in the inbox", custom={"bid": "b-open"}).decode()])
    dump = subprocess.check_output([binary("pg_dump"), "--inserts", "--no-owner", "--schema=fastcore", server.dsn])
    server.close()
    statements = b"\n".join(line for line in dump.splitlines() if not line.startswith(b"\\"))  # Those are for psql.
    (DIRECTORY / "schema.sql.xz").write_bytes(subprocess.check_output(["xz"], input=statements))


if __name__ == "__main__":
    write_directory()
    write_dump()
