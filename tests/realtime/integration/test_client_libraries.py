"""Clients that nobody here wrote, unmodified: npm's centrifuge and PyPI's centrifuge-python."""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Iterator
from typing import Any

import centrifuge
import pytest
from centrifuge import handlers

from tests.support.cable import Cable
from tests.support.realtime.functions import ENVIRONMENT, TOKENS, signed
from tests.support.realtime.npm_clients import NpmClients
from tests.support.realtime.process import ALLOWED, OPEN, RealtimeProcess
from tests.support.waiting import SECONDS, eventually

BRIEF = 1.6  # `exp` is rounded down to a whole second, so such a token is valid for at least 0.6 seconds.
FUNCTIONS = ("greet", "refuse", "complain", "hang", "answer_nonsense")
SETTINGS = f"""{OPEN}{TOKENS}\
compress: 1
user_channels: personal
functions: {{{", ".join(f"{name}: 'tests.support.realtime.functions:{name}'" for name in FUNCTIONS)}}}
timeouts: {{function: 300ms}}
namespaces:
  closed: {{}}
  users: {{allow_user_limited_channels: true}}
  cached: {{{ALLOWED}, force_recovery: true, force_recovery_mode: cache}}
  kept: {{{ALLOWED}, force_recovery: true}}
"""


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), SETTINGS, environment=ENVIRONMENT)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def npm() -> Iterator[NpmClients]:
    clients = NpmClients()
    yield clients
    clients.close()


def refused(code: int, call: Any, *arguments: Any) -> None:
    with pytest.raises(OSError) as refusal:
        call(*arguments)
    assert refusal.value.errno == code


class TestNpm:
    def test_what_is_published_is_delivered_kept_and_signed(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        ann = npm.client(backend.url, token=signed(sub="ann", info={"name": "Ann"}))
        bob = npm.client(backend.url)
        theirs = [client.subscribe("talk") for client in (ann, bob)]
        theirs[0].call("publish", {"text": "hé\n\u2028😀"})
        for subscription in theirs:
            got = subscription.wait("publication")
            assert got["data"] == {"text": "hé\n\u2028😀"}
            assert got["info"]["user"] == "ann"
            assert got["info"]["connInfo"] == {"name": "Ann"}
        history = theirs[1].call("history", {"limit": 10})
        assert [one["data"] for one in history["publications"]] == [{"text": "hé\n\u2028😀"}]
        assert history["offset"] == 1

    def test_who_is_there_and_who_comes_and_goes(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        watcher = npm.client(backend.url).subscribe("room", joinLeave=True)
        assert watcher.wait("join")["info"]["user"] == ""  # himself
        guest = npm.client(backend.url, token=signed(sub="ann"))
        his = guest.subscribe("room")
        assert watcher.wait("join")["info"]["user"] == "ann"
        assert watcher.call("presenceStats") == {"numClients": 2, "numUsers": 2}
        assert sorted(one["user"] for one in watcher.call("presence")["clients"].values()) == ["", "ann"]
        his.call("unsubscribe")
        assert watcher.wait("leave")["info"]["user"] == "ann"
        his.call("subscribe")
        watcher.wait("join")
        guest.call("disconnect")
        assert watcher.wait("leave")["info"]["user"] == "ann"

    def test_functions_are_called(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        client = npm.client(backend.url, token=signed(sub="ann"))
        assert client.call("rpc", "greet", [1]) == {"data": {"hello": [1], "user": "ann"}}
        for name, code in (
            ("refuse", 103),
            ("unknown", 104),
            ("complain", 107),
            ("hang", 100),
            ("answer_nonsense", 100),
        ):
            refused(code, client.call, "rpc", name, {})

    def test_tokens_are_asked_for_again_before_they_are_over(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        lives = itertools.chain([-5, BRIEF, BRIEF], itertools.repeat(600))  # the first one has expired
        channel_lives = itertools.chain([BRIEF], itertools.repeat(600))
        asked: list[str] = []

        def for_client(context: Any) -> str:
            asked.append("client")
            return signed(next(lives), sub="ann")

        def for_channel(context: Any) -> str:
            asked.append("channel")
            return signed(next(channel_lives), sub="ann", channel=context["channel"])

        client = npm.idle_client(backend.url, getToken=for_client)
        client.call("connect")
        assert client.wait("error")["error"]["code"] == 109
        client.wait("connected")
        subscription = client.subscribe("$closed:ann", getToken=for_channel)
        eventually(lambda: asked.count("client") >= 4 and asked.count("channel") >= 2, "refreshed")
        assert client.call("rpc", "greet", 1)["data"]["user"] == "ann"
        backend.api("publish", channel="$closed:ann", data="still here")
        assert subscription.data(1) == ["still here"]

    @pytest.mark.parametrize(
        ("channel", "user", "code"),
        [
            ("$room", "ann", 103),
            ("closed:x", "ann", 103),
            ("nowhere:x", "ann", 102),
            ("users:x#bob,eve", "ann", 103),
            ("users:x#", "", 103),
            ("personal#bob", "ann", 103),
            ("x" * 256, "ann", 106),
            ("ümlaut", "ann", 107),
        ],
    )
    def test_channels_that_are_not_his(
        self, backend: RealtimeProcess, npm: NpmClients, channel: str, user: str, code: int
    ) -> None:
        client = npm.client(backend.url, **({"token": signed(sub=user)} if user else {}))
        subscription = client.idle_subscription(channel)
        subscription.call("subscribe")
        assert subscription.wait("unsubscribed")["code"] == code
        client.call("disconnect")

    def test_channels_that_are_his(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        client = npm.client(backend.url, token=signed(sub="ann"))
        client.subscribe("users:x#bob,ann")
        client.subscribe("$closed:x", token=signed(sub="ann", channel="$closed:x"))
        other = client.idle_subscription("$closed:y", token=signed(sub="bob", channel="$closed:y"))
        other.call("subscribe")
        assert client.wait("disconnected")["code"] == 3500  # somebody else's token is no mistake

    def test_channels_that_the_server_gives(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        claims = {"channels": ["given"], "subs": {"kept:given": {"info": {"role": "reader"}, "data": {"hi": 1}}}}
        with Cable(backend.port) as cable:
            url = backend.url.replace(str(backend.port), str(cable.port))
            client = npm.client(url, token=signed(sub="carl", **claims))
            given = {}
            for _ in range(3):
                event = client.wait("subscribed")
                given[event["channel"]] = event
            assert set(given) == {"given", "kept:given", "personal#carl"}
            assert given["kept:given"]["data"] == {"hi": 1}
            backend.api("publish", channel="personal#carl", data="for you")
            assert client.wait("publication")["data"] == "for you"

            backend.api("subscribe", user="carl", channel="kept:more", data={"by": "the api"})
            assert client.wait("subscribed", lambda event: event["channel"] == "kept:more")["data"] == {"by": "the api"}
            backend.api("publish", channel="kept:more", data=1)
            assert client.wait("publication")["data"] == 1
            backend.api("unsubscribe", user="carl", channel="kept:more")
            assert client.wait("unsubscribed")["channel"] == "kept:more"

            backend.api("publish", channel="kept:given", data=1)
            assert client.wait("publication")["data"] == 1
            cable.cut()
            client.wait("connecting")
            backend.api("publish", channel="kept:given", data=2)
            cable.mend()
            again = client.wait("subscribed", lambda event: event["channel"] == "kept:given")
            assert again["wasRecovering"]
            assert again["recovered"]
            assert client.wait("publication")["data"] == 2

    def test_after_a_cut_all_comes_once_and_in_order(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        with Cable(backend.port) as cable:
            client = npm.client(backend.url.replace(str(backend.port), str(cable.port)))
            subscription = client.subscribe("cut", recoverable=True)
            for n in range(30):
                if n % 10 == 5:
                    cable.cut()
                if n % 10 == 8:
                    cable.mend()
                backend.api("publish", channel="cut", data=n)
            assert subscription.data(30) == list(range(30))

    def test_who_cannot_have_all_is_told(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        subscription = npm.client(backend.url).subscribe("epoch", recoverable=True)
        backend.api("publish", channel="epoch", data="old")
        assert subscription.data(1) == ["old"]
        backend.api("history_remove", channel="epoch")
        backend.api("publish", channel="epoch", data="new")
        assert subscription.wait("subscribing")["code"] == 2500
        again = subscription.wait("subscribed")
        assert (again["wasRecovering"], again["recovered"]) == (True, False)
        backend.api("publish", channel="epoch", data="newer")
        assert subscription.data(1) == ["newer"]

    def test_a_cache_gives_the_latest_to_who_is_new(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        for price in (1, 2, 3):
            backend.api("publish", channel="cached:price", data=price)
        subscription = npm.client(backend.url).subscribe("cached:price")
        backend.api("publish", channel="cached:price", data=4)
        assert subscription.data(2) == [3, 4]

    @pytest.mark.parametrize(
        ("code", "comes_back"), [(0, False), (3011, True), (3501, False), (4001, True), (4500, False)]
    )
    def test_who_comes_back_after_being_sent_away(
        self, backend: RealtimeProcess, npm: NpmClients, code: int, comes_back: bool
    ) -> None:
        user = f"sent-away-{code}"
        client = npm.client(backend.url, token=signed(sub=user))
        backend.api("disconnect", user=user, disconnect={"code": code, "reason": "go"} if code else None)
        event = client.wait("connecting" if comes_back else "disconnected", lambda event: event["code"] != 0)
        assert (event["code"], event["reason"]) == ((code, "go") if code else (3503, "force disconnect"))
        if comes_back:
            client.wait("connected")

    def test_an_expired_connection_begins_anew(self, backend: RealtimeProcess, npm: NpmClients) -> None:
        client = npm.client(backend.url, token=signed(sub="dora"))
        backend.api("refresh", user="dora", expire_at=int(time.time()) - 60)
        assert client.wait("connecting", lambda event: event["code"] != 0)["code"] == 3005
        client.wait("connected")
        backend.api("refresh", user="dora", expired=True)
        assert client.wait("connecting")["code"] == 3005


class Told(handlers.ClientEventHandler, handlers.SubscriptionEventHandler):
    """What centrifuge-python tells of, in order."""

    def __init__(self) -> None:
        self.events: asyncio.Queue[tuple[str, Any]] = asyncio.Queue()

    def __getattribute__(self, name: str) -> Any:
        if not name.startswith("on_"):
            return super().__getattribute__(name)

        async def tell(context: Any) -> None:
            self.events.put_nowait((name.removeprefix("on_"), context))

        return tell

    async def next(self, name: str) -> Any:
        """The next one of this name; those before it are passed over."""
        while True:
            event, context = await asyncio.wait_for(self.events.get(), SECONDS)
            if event == name:
                return context


def run(test: Awaitable[None]) -> None:
    asyncio.run(asyncio.wait_for(test, 3 * SECONDS))  # type: ignore[arg-type]


class TestPython:
    def test_it_does_everything(self, backend: RealtimeProcess) -> None:
        async def everything() -> None:
            client_told, told = Told(), Told()
            lives = itertools.chain([BRIEF], itertools.repeat(600))
            refreshed = asyncio.Event()

            async def get_token() -> str:
                seconds = next(lives)
                if seconds > BRIEF:
                    refreshed.set()
                return signed(seconds, sub="eve", subs={"kept:python": {}})

            client = centrifuge.Client(backend.url, events=client_told, get_token=get_token)
            await client.connect()
            await client.ready()
            assert {(await client_told.next("subscribed")).channel for _ in range(2)} == {"kept:python", "personal#eve"}
            await asyncio.to_thread(backend.api, "publish", channel="kept:python", data=1)
            assert (await client_told.next("publication")).pub.data == 1

            subscription = client.new_subscription("python", events=told, recoverable=True, join_leave=True)
            await subscription.subscribe()
            assert (await told.next("join")).info.user == "eve"
            await subscription.publish({"text": "hé"})
            published = (await told.next("publication")).pub
            assert (published.data, published.offset, published.info.user) == ({"text": "hé"}, 1, "eve")
            assert [one.data for one in (await subscription.history(limit=5)).publications] == [{"text": "hé"}]
            assert (await subscription.presence_stats()).num_clients == 1
            assert [one.user for one in (await subscription.presence()).clients.values()] == ["eve"]
            assert (await client.rpc("greet", 1)).data == {"hello": 1, "user": "eve"}
            await refreshed.wait()
            assert (await client.rpc("greet", 1)).data == {"hello": 1, "user": "eve"}

            await asyncio.to_thread(backend.api, "disconnect", user="eve", disconnect={"code": 3011, "reason": "again"})
            await asyncio.to_thread(backend.api, "publish", channel="python", data="missed")
            assert (await told.next("publication")).pub.data == "missed"
            await asyncio.to_thread(backend.api, "disconnect", user="eve")
            assert (await client_told.next("disconnected")).code == 3503

        run(everything())
