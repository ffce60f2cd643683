"""Publishing, also on the commit of SQLAlchemy, as the test double records it."""

import asyncio
import contextlib
import re
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from datetime import date
from pathlib import Path

import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from fastcore_client import realtime
from fastcore_client.realtime import RealtimeUnavailableError, settings
from fastcore_client.realtime.testing import FakeServer
from tests.support.processes import ROOT


class Markup(str):
    """Stands for what a template engine returns."""


@pytest.fixture
def session() -> Iterator[Session]:
    engine = create_engine("sqlite://")
    with Session(engine) as opened:
        yield opened
    engine.dispose()


def test_double_records_what_subscribers_would_receive(fake_realtime: FakeServer) -> None:
    realtime.publish("a", {"on": date(2020, 1, 2)})
    realtime.publish(["a", "b"], Markup("<p>"), event="swap")
    realtime.publish([], "nobody")
    for _ in range(2):
        realtime.publish("a", "once", idempotency_key="key")
    assert fake_realtime.published == [
        ("a", {"on": "2020-01-02"}, None),
        ("a", "<p>", "swap"),
        ("b", "<p>", "swap"),
        ("a", "once", None),
    ]


def test_double_needs_no_variables_and_ends_with_its_block() -> None:
    with FakeServer() as server:
        assert settings.is_configured()
        assert realtime.connection_token("ann")
        realtime.verify_webhook(server.webhook_headers)
        server.results["presence_stats"] = {"num_users": 2}
        assert realtime.call("presence_stats", channel="a") == {"num_users": 2}
        assert server.calls == [("presence_stats", {"channel": "a"})]
    assert not settings.is_configured()


def test_publication_to_a_single_node_takes_no_memory_for_a_key(fake_realtime: FakeServer) -> None:
    realtime.publish("a", 1)
    assert fake_realtime.calls == [("publish", {"channel": "a", "data": 1})]


def test_misspelt_option_and_unencodable_data_are_refused(fake_realtime: FakeServer, session: Session) -> None:
    with pytest.raises(TypeError, match="'evnet' is not an option"):
        realtime.publish("a", 1, evnet="x")
    with pytest.raises(TypeError, match="type object cannot be encoded"):
        realtime.publish_on_commit("a", object(), using=session)


def test_only_what_a_session_commits_is_published(fake_realtime: FakeServer, session: Session) -> None:
    realtime.publish_on_commit("a", "rolled back", using=session)
    session.rollback()
    data = ["committed"]
    with session.begin():
        realtime.publish_on_commit("a", data, using=session)
        data.append("changed later")
        with contextlib.suppress(KeyError), session.begin_nested():
            realtime.publish_on_commit("a", "savepoint", using=session)
            raise KeyError
        assert fake_realtime.published == []
    assert fake_realtime.published == [("a", ["committed"], None)]


def test_asynchronous_session_publishes_after_its_commit(fake_realtime: FakeServer, session: Session) -> None:
    async def run() -> None:
        # SQLite's driver never waits, so it can serve an asynchronous session.
        asynchronous = AsyncSession(sync_session_class=lambda **_: session)
        with pytest.raises(TypeError, match="is asynchronous"):
            realtime.publish_on_commit("a", 0, using=asynchronous)
        await realtime.apublish_on_commit("a", 1, using=asynchronous)
        assert fake_realtime.published == []
        await asynchronous.commit()

    asyncio.run(run())
    assert fake_realtime.published == [("a", 1, None)]


def test_failure_after_the_commit_is_logged_and_not_raised(
    fake_realtime: FakeServer, session: Session, caplog: pytest.LogCaptureFixture
) -> None:
    fake_realtime.results["publish"] = RealtimeUnavailableError("down")
    with session.begin():
        realtime.publish_on_commit("a", 1, using=session)
        realtime.publish_on_commit(["b"], 2, using=session)
    assert fake_realtime.published == [("b", 2, None)]
    assert "failed after its transaction had committed" in caplog.text


def test_connection_that_does_not_report_commits_is_refused(fake_realtime: FakeServer) -> None:
    with (
        contextlib.closing(sqlite3.connect(":memory:")) as connection,
        pytest.raises(TypeError, match="cannot observe"),
    ):
        realtime.publish_on_commit("a", 1, using=connection)


RUN_EXAMPLES = """
from fastcore_client import App

with App().eager():
    publish_reliably.enqueue("a", {})
assert [method for method, _ in server.calls] == ["publish", "broadcast", "disconnect", "publish"]
with FakeServer() as fresh:
    test_news_is_published(fresh)
    test_greeting_is_streamed(fresh)
"""


def test_examples_of_the_reference_run(tmp_path: Path) -> None:
    """They run in their own process, because a shared task stays registered."""
    examples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/realtime/python.md").read_text(), re.DOTALL)
    setup = "from fastcore_client.realtime.testing import FakeServer\nserver = FakeServer().__enter__()\n"
    (tmp_path / "examples.py").write_text("".join([setup, *examples, RUN_EXAMPLES]))
    subprocess.run([sys.executable, "-c", "import examples"], cwd=tmp_path, check=True)
