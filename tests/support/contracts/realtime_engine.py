"""What channels do, whatever carries them: asked from outside, through the API and by clients.

A test class inherits `EngineContract` and has a fixture `machines`: the running backends that share channels, made with
`SETTINGS` and `ENVIRONMENT`. What one does is looked at from the other.
"""

import contextlib
import itertools
import threading
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from websockets.exceptions import ConnectionClosed

from tests.support.realtime.functions import ENVIRONMENT as ENVIRONMENT
from tests.support.realtime.functions import TOKENS, signed
from tests.support.realtime.process import ALLOWED, OPEN, Client, RealtimeProcess
from tests.support.waiting import eventually

KEPT = 3
SETTINGS = f"""{TOKENS}{OPEN}
memory: {{ring: 1MB}}
namespaces:
  brief: {{{ALLOWED.replace("5m", "1s")}}}
  few: {{{ALLOWED.replace("1000", str(KEPT))}}}
  plain: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}}
"""
Machines = list[RealtimeProcess]
names = (f"{number}" for number in itertools.count())


def texts(publications: list[dict[str, Any]]) -> list[Any]:
    return [one["data"] for one in publications]


def say(machine: RealtimeProcess, channel: str, data: Any) -> dict[str, Any]:
    """As a backend does: again, until it is taken."""

    def attempt() -> dict[str, Any] | None:
        with contextlib.suppress(OSError):
            return dict(machine.api("publish", channel=channel, data=data, idempotency_key=f"{data}"))
        return None

    return dict(eventually(attempt, "published"))


class Model:
    """A channel that keeps KEPT publications, as simply as it can be said."""

    def __init__(self) -> None:
        self.top, self.kept = 0, list[tuple[int, int]]()
        self.keys: dict[str, int] = {}
        self.version = (0, "")

    def publish(self, data: int, key: str, version: int, version_epoch: str, skip: bool) -> int:
        """The offset that is answered."""
        if key in self.keys:
            return self.keys[key]
        last, last_epoch = self.version
        if not version or version > last or version_epoch != last_epoch:
            if version:
                self.version = (version, version_epoch)
            if not skip:
                self.top += 1
                self.kept = [*self.kept, (self.top, data)][-KEPT:]
        offset = 0 if skip else self.top
        if key:
            self.keys[key] = offset
        return offset

    def history(self, since: int | None, limit: int, reverse: bool) -> list[int]:
        found = [
            data
            for offset, data in (reversed(self.kept) if reverse else self.kept)
            if since is None or (offset < since if reverse else offset > since)
        ]
        return found[:limit]


publications = st.tuples(
    st.sampled_from(["", "", "a", "b"]), st.integers(0, 4), st.sampled_from(["", "x"]), st.booleans()
)
questions = st.tuples(st.none() | st.integers(0, 12), st.integers(1, 5), st.booleans())


class EngineContract:
    def test_history_is_that_of_a_simple_model(self, machines: Machines) -> None:
        @settings(max_examples=15)
        @given(st.lists(publications | questions, max_size=25))
        def check(steps: list[tuple[Any, ...]]) -> None:
            channel, model = f"few:model-{next(names)}", Model()
            for number, step, machine in zip(itertools.count(), steps, itertools.cycle(machines)):
                if len(step) == 4:
                    words = ("idempotency_key", "version", "version_epoch", "skip_history")
                    answer = machine.api("publish", channel=channel, data=number, **dict(zip(words, step, strict=True)))
                    assert answer.get("offset", 0) == model.publish(number, *step)
                else:
                    since, limit, reverse = step
                    asked = {} if since is None else {"since": {"offset": since}}
                    answer = machine.api("history", channel=channel, limit=limit, reverse=reverse, **asked)
                    assert (texts(answer["publications"]), answer["offset"]) == (model.history(*step), model.top)

        check()

    def test_all_subscribers_get_everything_in_one_order(self, machines: Machines) -> None:
        clients = [machine.connect() for machine in machines for _ in range(3)]
        for client in clients:
            client.subscribe("order", positioned=True)
        errors: list[Exception] = []

        def publish(machine: RealtimeProcess, who: int) -> None:
            try:
                for number in range(50):
                    machine.api("publish", channel="order", data=[who, number])
            except Exception as error:
                errors.append(error)

        publishers = [threading.Thread(target=publish, args=[machines[i % len(machines)], i]) for i in range(3)]
        for publisher in publishers:
            publisher.start()
        got = [list(itertools.islice(client.publications("order"), 150)) for client in clients]
        for publisher in publishers:
            publisher.join()
        assert not errors
        assert [one["offset"] for one in got[0]] == list(range(1, 151))
        for who in range(3):
            assert [number for by, number in texts(got[0]) if by == who] == list(range(50))
        assert all(one == got[0] for one in got)
        for client in clients:
            client.close()

    def test_each_publication_is_kept_for_its_own_time(self, machines: Machines) -> None:
        numbers = itertools.count()

        def has_first_gone() -> bool:
            machines[0].api("publish", channel="brief:x", data=next(numbers))
            return 0 not in texts(machines[-1].api("history", channel="brief:x", limit=-1)["publications"])

        assert not has_first_gone()
        eventually(has_first_gone, "the first has gone while others come")

    def test_who_comes_back_gets_all_or_is_told(self, machines: Machines) -> None:
        first, last = machines[0], machines[-1]
        with first.connect() as client:
            begin = client.subscribe("few:back", recoverable=True)
        for data in range(4):
            last.api("publish", channel="few:back", data=data)

        def come_back(offset: int, epoch: str) -> dict[str, Any]:
            with first.connect() as client:
                again = client.subscribe("few:back", recoverable=True, recover=True, offset=offset, epoch=epoch)
                last.api("publish", channel="few:back", data="next")
                assert next(client.publications("few:back"))["data"] == "next"
                return again

        missed = come_back(1, begin["epoch"])
        assert missed["recovered"] and texts(missed["publications"]) == [1, 2, 3]
        assert come_back(5, begin["epoch"])["recovered"]  # nothing was missed
        late = come_back(1, begin["epoch"])  # some of it is no longer there
        assert not late.get("recovered") and "publications" not in late and late["offset"] == 6
        assert not come_back(7, "another").get("recovered")
        assert not come_back(100, begin["epoch"]).get("recovered")
        assert not come_back(8, "").get("recovered")  # The offset could be from an earlier epoch.

    def test_server_api_returns_more_history_than_clients_may_read(self, machines: Machines) -> None:
        commands = [{"publish": {"channel": "uncapped", "data": data}} for data in range(500)]
        machines[0].call("batch", {"commands": commands})
        for limit, count in ((-1, 500), (500, 500), (400, 400), (1 << 62, 500)):
            history = machines[-1].api("history", channel="uncapped", limit=limit)
            assert texts(history["publications"]) == list(range(count))
        with machines[0].connect() as client:
            assert len(client.ask("history", channel="uncapped", limit=-1)["history"]["publications"]) == 300

    def test_refused_publication_does_not_use_up_its_idempotency_key(self, machines: Machines) -> None:
        with pytest.raises(OSError, match="too long"):
            machines[0].api("publish", channel="retried", data="x" * (1 << 17), idempotency_key="a")
        assert machines[-1].api("publish", channel="retried", data="short", idempotency_key="a")["offset"] == 1
        assert texts(machines[0].api("history", channel="retried", limit=-1)["publications"]) == ["short"]

    def test_a_forgotten_history_is_another_epoch(self, machines: Machines) -> None:
        first, last = machines[0], machines[-1]
        with first.connect() as client:
            begin = client.subscribe("gone", recoverable=True)
            assert last.api("publish", channel="gone", data=1) == {"offset": 1, "epoch": begin["epoch"]}
            next(client.publications("gone"))
            last.api("history_remove", channel="gone")
            anew = last.api("publish", channel="gone", data=2)
            assert anew["offset"] == 1 and anew["epoch"] != begin["epoch"]
            assert client.push()["unsubscribe"]["code"] == 2500  # insufficient state: he subscribes again
            again = client.subscribe("gone", recoverable=True, recover=True, offset=1, epoch=begin["epoch"])
            assert not again.get("recovered") and again["epoch"] == anew["epoch"]
            last.api("publish", channel="gone", data=3)
            assert next(client.publications("gone")) == {"data": 3, "offset": 2}

    def test_without_history_messages_have_no_number(self, machines: Machines) -> None:
        with machines[0].connect() as client:
            assert "epoch" not in client.subscribe("plain:x")
            last = machines[-1]
            assert last.api("publish", channel="plain:x", data=1, version=2) == {}
            last.api("publish", channel="plain:x", data=2, version=1)
            last.api("publish", channel="plain:x", data=3, idempotency_key="k")
            last.api("publish", channel="plain:x", data=4, idempotency_key="k")
            last.api("publish", channel="plain:x", data=5)
            assert list(itertools.islice(client.publications("plain:x"), 3)) == [{"data": 1}, {"data": 3}, {"data": 5}]

    def test_what_is_too_long_for_the_ring_is_refused(self, machines: Machines) -> None:
        with machines[0].connect() as client:
            for channel in ("long", "plain:long"):
                client.subscribe(channel, positioned=True)
                with pytest.raises(OSError, match="too long"):
                    machines[-1].api("publish", channel=channel, data="x" * (1 << 17))
                machines[-1].api("publish", channel=channel, data="short")
                assert client.push()["pub"]["data"] == "short"

    def test_who_is_there_is_known_everywhere(self, machines: Machines) -> None:
        first, last = machines[0], machines[-1]
        with first.connect(token=signed(sub="ann")) as ann:
            ann.subscribe("room", join_leave=True)
            with last.connect(token=signed(sub="bob")) as bob:
                bob.subscribe("room")
                assert [ann.push()["join"]["info"]["user"] for _ in range(2)] == ["ann", "bob"]
                present = {info["user"] for info in first.api("presence", channel="room")["presence"].values()}
                assert present == {"ann", "bob"}
                bob.ask("unsubscribe", channel="room")
                assert ann.push()["leave"]["info"]["user"] == "bob"
                assert last.api("presence_stats", channel="room") == {"num_clients": 1, "num_users": 1}
        eventually(lambda: last.api("presence_stats", channel="room")["num_clients"] == 0, "nobody is there")

    def test_presence_stats_count_a_user_once_across_workers(self, machines: Machines) -> None:
        users = ["ann", "", 'a","client":"b', "ann", "a", "", "ann", "ann"]
        with contextlib.ExitStack() as held:
            clients = [
                held.enter_context(machine.connect(token=signed(sub=user, channels=["counted"])))
                for user, machine in zip(users, itertools.cycle(machines))
            ]
            clients[0].ask("refresh", token=signed(sub="ann", info="changed"))
            for number, client in enumerate(clients):
                expected = {"num_clients": len(users[number:]), "num_users": len(set(users[number:]))}
                assert machines[0].api("presence_stats", channel="counted") == expected
                client.ask("unsubscribe", channel="counted")
            assert machines[-1].api("presence_stats", channel="counted") == {"num_clients": 0, "num_users": 0}

    def test_unsubscribe_with_empty_channel_ends_all_subscriptions(self, machines: Machines) -> None:
        with machines[0].connect(token=signed(sub="zoe", channels=["assigned"])) as client:
            client.subscribe("chosen")
            machines[-1].api("unsubscribe", user="zoe", channel="")
            ended = {push["channel"]: push["unsubscribe"]["code"] for push in (client.push(), client.push())}
            assert ended == {"assigned": 2000, "chosen": 2000}

    def test_orders_reach_all_workers(self, machines: Machines) -> None:
        first, last = machines[0], machines[-1]
        clients = [machine.connect(token=signed(sub="eve")) for machine in machines for _ in range(2)]
        for client in clients:
            client.subscribe("asked")
        assert first.api("channels", pattern="ask*") == {"channels": {"asked": {"num_clients": len(clients)}}}
        last.api("subscribe", user="eve", channel="given")
        for client in clients:
            assert client.push()["channel"] == "given"
        first.api("publish", channel="asked", data="farewell")
        first.api("disconnect", user="eve")
        for client in clients:
            assert next(client.publications("asked"))["data"] == "farewell"
            assert closed_with(client) == 3503
            client.close()


def closed_with(client: Client) -> int | None:
    with pytest.raises(ConnectionClosed) as closed:
        client.push()
    return closed.value.rcvd.code if closed.value.rcvd else None
