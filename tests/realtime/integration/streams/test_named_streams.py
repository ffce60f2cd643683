"""Code outside a job writes to streams through the client."""

import subprocess
import sys
from collections.abc import Iterator

import pytest
from django.utils.safestring import SafeString

from fastcore_client import current, realtime
from fastcore_client.realtime import sender
from fastcore_client.realtime.redirect import redirect_headers
from tests.realtime.support.event_reader import COMPLETE, Event, EventReader
from tests.realtime.support.process import KEY, RealtimeProcess
from tests.support.ports import free_ports


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    server = RealtimeProcess(tmp_path_factory.mktemp("realtime"))
    [dead] = free_ports(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FASTCORE_REALTIME_URL", f"http://127.0.0.1:{dead},http://127.0.0.1:{server.port}")
        patch.setenv("FASTCORE_REALTIME_API_KEY", KEY)
        yield server
    server.stop()


def read(server: RealtimeProcess, name: str) -> EventReader:
    return EventReader(server.port, redirect_headers(name=name)["X-Accel-Redirect"])


def test_block_starts_the_stream_anew_and_ends_it_with_its_outcome(server: RealtimeProcess) -> None:
    with read(server, "import") as reader:
        with pytest.raises(ZeroDivisionError), realtime.Stream("import") as stream:
            stream.write("first run")
            raise ZeroDivisionError
        assert (reader.read_to_end(), reader.text) == ({"outcome": "failed", "complete": True}, "first run")
    with realtime.Stream("import") as stream:
        sender.flush()
        with read(server, "import") as reader:
            for data in (SafeString("<b>"), None, "half \ud83d", [1, None]):
                stream.write(data)
            assert [reader.next().data for _ in range(3)] == ["<b>", "half ?", "[1,null]"]


@pytest.mark.parametrize("statement", ["with", "async with"])
def test_process_that_exits_without_notice_has_sent_its_ended_stream(server: RealtimeProcess, statement: str) -> None:
    script = f"""if True:
        import asyncio, os
        from fastcore_client import realtime
        async def main():
            {statement} realtime.Stream("{statement}") as stream:
                for number in range(5000):
                    stream.write(number)
            os._exit(0)
        asyncio.run(main())
    """
    subprocess.run([sys.executable, "-c", script], check=True)
    with read(server, statement) as reader:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "".join(map(str, range(5000))))


def test_script_sends_its_events_before_it_exits(server: RealtimeProcess) -> None:
    script = 'from fastcore_client import realtime; realtime.Stream("script").write("last words")'
    subprocess.run([sys.executable, "-c", script], check=True)
    with read(server, "script") as reader:
        assert reader.next() == Event("message", "last words")


@pytest.mark.parametrize("event", ["end", "reset", "gone", "a\nb"])
def test_reserved_or_invalid_event_name_raises(event: str) -> None:
    current().stream.write("Outside a job, this is discarded.")
    with pytest.raises(ValueError, match="an event's name"):
        current().stream.write("", event=event)


def test_view_must_name_exactly_one_valid_target(server: RealtimeProcess) -> None:
    for arguments in ({}, {"job_id": "a", "channel": "b"}, {"job_id": object()}):
        with pytest.raises(TypeError):
            redirect_headers(**arguments)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="printable"):
        redirect_headers(name="\x00")
