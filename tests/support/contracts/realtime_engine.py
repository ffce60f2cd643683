"""Black-box tests that every real-time engine must pass.

A test class inherits `EngineContract` and provides the fixture `machines`: running servers that share channels, started
with `SETTINGS` and `ENVIRONMENT`. Tests act on one server and observe the result on another.
"""

import contextlib
import itertools
import threading
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from websockets.exceptions import ConnectionClosed

from tests.realtime.support.process import ALLOWED, OPEN, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT as ENVIRONMENT
from tests.realtime.support.tokens import TOKENS, signed
from tests.support.short_runs import runs
from tests.support.waiting import eventually

HISTORY_SIZE = 3
SETTINGS = f"""{TOKENS}{OPEN}
memory: {{ring: 1MB}}
namespaces:
  brief: {{{ALLOWED.replace("5m", "1s")}}}
  few: {{{ALLOWED.replace("1000", str(HISTORY_SIZE))}}}
  plain: {{allow_subscribe_for_client: true, allow_subscribe_for_anonymous: true}}
"""
Machines = list[RealtimeProcess]
names = (f"{number}" for number in itertools.count())


def texts(publications: list[dict[str, Any]]) -> list[Any]:
    return [item["data"] for item in publications]


def publish_with_retry(machine: RealtimeProcess, channel: str, data: Any) -> dict[str, Any]:
    """Publish with an idempotency key, and retry until it succeeds."""

    def attempt() -> dict[str, Any] | None:
        with contextlib.suppress(OSError):
            return dict(machine.api("publish", channel=channel, data=data, idempotency_key=f"{data}"))
        return None

    return dict(eventually(attempt, "published"))


class Model:
    """A reference model of a channel that keeps HISTORY_SIZE publications."""

    def __init__(self) -> None:
        self.top = 0
        self.kept = list[tuple[int, int]]()
        self.keys: dict[str, int] = {}
        self.version = (0, "")

    def publish(self, data: int, key: str, version: int, version_epoch: str, skip: bool) -> int:
        """Apply a publication and return the offset that the API should report."""
        if key in self.keys:
            return self.keys[key]
        last, last_epoch = self.version
        if not version or version > last or version_epoch != last_epoch:
            if version:
                self.version = (version, version_epoch)
            if not skip:
                self.top += 1
                self.kept = [*self.kept, (self.top, data)][-HISTORY_SIZE:]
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
history_queries = st.tuples(st.none() | st.integers(0, 12), st.integers(1, 5), st.booleans())


class EngineContract:
    def test_random_publishes_and_history_queries_match_a_reference_implementation(self, machines: Machines) -> None:
        @settings(max_examples=runs(15))
        @given(st.lists(publications | history_queries, max_size=25))
        def check(steps: list[tuple[Any, ...]]) -> None:
            channel = f"few:model-{next(names)}"
            model = Model()
            for number, step, machine in zip(itertools.count(), steps, itertools.cycle(machines)):
                if len(step) == 4:
                    fields = ("idempotency_key", "version", "version_epoch", "skip_history")
                    reply = machine.api("publish", channel=channel, data=number, **dict(zip(fields, step, strict=True)))
                    assert reply.get("offset", 0) == model.publish(number, *step)
                else:
                    since, limit, reverse = step
                    query = {} if since is None else {"since": {"offset": since}}
                    reply = machine.api("history", channel=channel, limit=limit, reverse=reverse, **query)
                    assert (texts(reply["publications"]), reply["offset"]) == (model.history(*step), model.top)

        check()

    def test_broadcast_reaches_each_channel_once_per_idempotency_key(self, machines: Machines) -> None:
        channels = [f"{namespace}room-{n}" for n in range(400) for namespace in ("", "few:", "plain:")]
        request = {"data": "hello", "idempotency_key": "one"}
        machines[0].api("publish", channel=channels[-3], data="before")
        earlier = machines[0].api("publish", channel=channels[0], **request)
        with machines[-1].connect() as client:
            for channel in channels[-3:]:
                client.subscribe(channel)
            first = machines[0].api("broadcast", channels=[*channels, "unknown:x", channels[1]], **request)["responses"]
            assert [each["result"].get("offset") for each in first[:-2]] == [1, 1, None] * 399 + [2, 1, None]
            assert (first[0]["result"], first[-2]["error"]["code"], first[-1]) == (earlier, 102, first[1])
            *repeated, added = machines[-1].api("broadcast", channels=[*channels[::-1], "room"], **request)["responses"]
            assert (repeated[::-1], added["result"]["offset"]) == (first[:-2], 1)
            assert machines[-1].api("publish", channel=channels[4], **request) == first[4]["result"]
            machines[0].api("broadcast", channels=channels[-3:], data="after")
            pushes = [client.push() for _ in range(6)]
        for channel in channels[-3:]:
            assert [push["pub"]["data"] for push in pushes if push["channel"] == channel] == ["hello", "after"]
        history = machines[-1].api("history", channel=channels[-3], limit=-1)["publications"]
        assert history == [{"data": data, "offset": n} for n, data in enumerate(["before", "hello", "after"], 1)]

    def test_history_of_broadcasts_is_limited_to_its_size(self, machines: Machines) -> None:
        channels = [f"few:{next(names)}" for _ in range(2)]
        replies = machines[0].call("batch", {"commands": [{"broadcast": {"channels": channels, "data": 0}}] * 9})
        epoch = replies["replies"][0]["broadcast"]["responses"][0]["result"]["epoch"]
        with machines[-1].connect() as client:
            for missed in (HISTORY_SIZE, HISTORY_SIZE + 1):
                reply = client.subscribe(channels[0], recoverable=True, recover=True, offset=9 - missed, epoch=epoch)
                assert reply.get("recovered", False) == (missed == HISTORY_SIZE)
                client.command("unsubscribe", channel=channels[0])

    @pytest.mark.parametrize("parallel", [False, True])
    def test_large_batch_replies_in_the_order_of_its_commands(self, machines: Machines, parallel: bool) -> None:
        channels = [f"batch-{next(names)}" for _ in range(400)]
        commands = [{"publish": {"channel": channel, "data": n}} for n in range(3) for channel in channels]
        commands += [{"history": {"channel": channel, "limit": 1}} for channel in [*channels, "unknown:x"]]
        *replies, last = machines[0].call("batch", {"commands": commands, "parallel": parallel})["replies"]
        assert [reply["publish"]["offset"] for reply in replies[:1200]] == [1] * 400 + [2] * 400 + [3] * 400
        assert [reply["history"]["offset"] for reply in replies[1200:]] == [3] * 400
        assert last["error"]["code"] == 102

    def test_concurrent_publications_reach_all_subscribers_in_the_same_order(self, machines: Machines) -> None:
        clients = [machine.connect() for machine in machines for _ in range(3)]
        for client in clients:
            client.subscribe("order", positioned=True)
        errors: list[Exception] = []

        def publish(machine: RealtimeProcess, publisher_id: int) -> None:
            try:
                for number in range(50):
                    machine.api("publish", channel="order", data=[publisher_id, number])
            except Exception as error:
                errors.append(error)

        publishers = [threading.Thread(target=publish, args=[machines[i % len(machines)], i]) for i in range(3)]
        for publisher in publishers:
            publisher.start()
        received = [list(itertools.islice(client.publications("order"), 150)) for client in clients]
        for publisher in publishers:
            publisher.join()
        assert not errors
        assert [item["offset"] for item in received[0]] == list(range(1, 151))
        for publisher_id in range(3):
            assert [number for by, number in texts(received[0]) if by == publisher_id] == list(range(50))
        assert all(item == received[0] for item in received)
        for client in clients:
            client.close()

    def test_old_publication_expires_from_history_while_newer_ones_arrive(self, machines: Machines) -> None:
        numbers = itertools.count()

        def has_first_expired() -> bool:
            machines[0].api("publish", channel="brief:x", data=next(numbers))
            return 0 not in texts(machines[-1].api("history", channel="brief:x", limit=-1)["publications"])

        assert not has_first_expired()
        eventually(has_first_expired, "the first publication has expired")

    def test_recovery_returns_all_missed_publications_or_reports_failure(self, machines: Machines) -> None:
        first = machines[0]
        last = machines[-1]
        with first.connect() as client:
            begin = client.subscribe("few:back", recoverable=True)
        for data in range(4):
            last.api("publish", channel="few:back", data=data)

        def recover(offset: int, epoch: str) -> dict[str, Any]:
            with first.connect() as client:
                again = client.subscribe("few:back", recoverable=True, recover=True, offset=offset, epoch=epoch)
                last.api("publish", channel="few:back", data="next")
                assert next(client.publications("few:back"))["data"] == "next"
                return again

        missed = recover(1, begin["epoch"])
        assert missed["recovered"] and texts(missed["publications"]) == [1, 2, 3]
        assert recover(5, begin["epoch"])["recovered"]  # Nothing was missed.
        late = recover(1, begin["epoch"])  # Some missed publications have left the history.
        assert not late.get("recovered") and "publications" not in late and late["offset"] == 6
        assert not recover(7, "another").get("recovered")
        assert not recover(100, begin["epoch"]).get("recovered")
        assert not recover(8, "").get("recovered")  # The offset could be from an earlier epoch.

    def test_server_api_and_clients_can_read_the_whole_history(self, machines: Machines) -> None:
        commands = [{"publish": {"channel": "uncapped", "data": data}} for data in range(500)]
        machines[0].call("batch", {"commands": commands})
        for limit, count in ((-1, 500), (500, 500), (400, 400), (1 << 62, 500)):
            history = machines[-1].api("history", channel="uncapped", limit=limit)
            assert texts(history["publications"]) == list(range(count))
        with machines[0].connect() as client:
            assert len(client.command("history", channel="uncapped", limit=-1)["history"]["publications"]) == 500

    def test_refused_publication_does_not_use_up_its_idempotency_key(self, machines: Machines) -> None:
        with pytest.raises(OSError, match="too long"):
            machines[0].api("publish", channel="retried", data="x" * (1 << 17), idempotency_key="a")
        assert machines[-1].api("publish", channel="retried", data="short", idempotency_key="a")["offset"] == 1
        assert texts(machines[0].api("history", channel="retried", limit=-1)["publications"]) == ["short"]

    def test_subscribers_do_not_notice_that_the_history_is_removed(self, machines: Machines) -> None:
        first = machines[0]
        last = machines[-1]
        assigned = {"gone": {"override": {"force_recovery": {"value": True}}}}
        with first.connect() as client, first.connect(token=signed(sub="gus", subs=assigned)) as server_side:
            epoch = client.subscribe("gone", recoverable=True)["epoch"]
            last.api("publish", channel="gone", data=1)
            last.api("history_remove", channel="gone")
            assert last.api("publish", channel="gone", data=2) == {"offset": 2, "epoch": epoch}
            for subscriber in (client, server_side):
                assert [subscriber.push().get("pub") for _ in range(2)] == [{"data": n, "offset": n} for n in (1, 2)]

    @pytest.mark.parametrize("count", [1, 32, 100])
    def test_removed_publications_can_be_neither_read_nor_recovered(self, machines: Machines, count: int) -> None:
        channel = f"removed-{next(names)}"
        publish = {"publish": {"channel": channel, "data": "old"}}
        broadcast = {"broadcast": {"channels": [channel, f"{channel}-too"], "data": "old"}}
        machines[0].call("batch", {"commands": ([broadcast, publish] * count)[:count]})
        epoch = machines[0].api("history", channel=channel)["epoch"]
        machines[-1].api("history_remove", channel=channel)
        history = machines[0].api("history", channel=channel, limit=-1)
        assert history == {"publications": [], "offset": count, "epoch": epoch}
        machines[-1].api("broadcast", channels=[channel, f"{channel}-too"], data="new")
        assert texts(machines[0].api("history", channel=channel, limit=-1)["publications"]) == ["new"]
        assert machines[0].api("history", channel=f"{channel}-too", limit=1)["publications"][0]["data"] == "old"
        for offset, expected in ((count - 1, []), (count, ["new"])):
            with machines[0].connect() as client:
                reply = client.subscribe(channel, recoverable=True, recover=True, offset=offset, epoch=epoch)
            assert texts(reply.get("publications", [])) == expected
            assert reply.get("recovered", False) == bool(expected)

    def test_channel_without_history_drops_duplicate_publications_and_assigns_no_offsets(
        self, machines: Machines
    ) -> None:
        with machines[0].connect() as client:
            assert "epoch" not in client.subscribe("plain:x")
            last = machines[-1]
            assert last.api("publish", channel="plain:x", data=1, version=2) == {}
            last.api("publish", channel="plain:x", data=2, version=1)
            last.api("publish", channel="plain:x", data=3, idempotency_key="k")
            last.api("publish", channel="plain:x", data=4, idempotency_key="k")
            last.api("publish", channel="plain:x", data=5)
            assert list(itertools.islice(client.publications("plain:x"), 3)) == [{"data": 1}, {"data": 3}, {"data": 5}]

    def test_publication_too_large_for_ring_buffer_is_rejected(self, machines: Machines) -> None:
        with machines[0].connect() as client:
            for channel in ("long", "plain:long"):
                client.subscribe(channel, positioned=True)
                with pytest.raises(OSError, match="too long"):
                    machines[-1].api("publish", channel=channel, data="x" * (1 << 17))
                machines[-1].api("publish", channel=channel, data="short")
                assert client.push()["pub"]["data"] == "short"

    def test_presence_and_join_leave_events_are_shared_between_servers(self, machines: Machines) -> None:
        first = machines[0]
        last = machines[-1]
        with first.connect(token=signed(sub="ann")) as ann:
            ann.subscribe("room", join_leave=True)
            with last.connect(token=signed(sub="bob")) as bob:
                bob.subscribe("room")
                assert [ann.push()["join"]["info"]["user"] for _ in range(2)] == ["ann", "bob"]
                present = {info["user"] for info in first.api("presence", channel="room")["presence"].values()}
                assert present == {"ann", "bob"}
                bob.command("unsubscribe", channel="room")
                assert ann.push()["leave"]["info"]["user"] == "bob"
                assert last.api("presence_stats", channel="room") == {"num_clients": 1, "num_users": 1}
        eventually(lambda: last.api("presence_stats", channel="room")["num_clients"] == 0, "the channel is empty")

    def test_presence_stats_count_a_user_once_across_workers(self, machines: Machines) -> None:
        users = ["ann", "", 'a","client":"b', "ann", "a", "", "ann", "ann"]
        with contextlib.ExitStack() as stack:
            clients = [
                stack.enter_context(machine.connect(token=signed(sub=user, channels=["counted"])))
                for user, machine in zip(users, itertools.cycle(machines))
            ]
            clients[0].command("refresh", token=signed(sub="ann", info="changed", channels=["counted"]))
            for number, client in enumerate(clients):
                expected = {"num_clients": len(users[number:]), "num_users": len(set(users[number:]))}
                assert machines[0].api("presence_stats", channel="counted") == expected
                client.command("unsubscribe", channel="counted")
            assert machines[-1].api("presence_stats", channel="counted") == {"num_clients": 0, "num_users": 0}

    def test_unsubscribe_with_an_empty_channel_name_ends_all_of_the_users_subscriptions(
        self, machines: Machines
    ) -> None:
        with machines[0].connect(token=signed(sub="zoe", channels=["assigned"])) as client:
            client.subscribe("chosen")
            machines[-1].api("unsubscribe", user="zoe", channel="")
            ended = {push["channel"]: push["unsubscribe"]["code"] for push in (client.push(), client.push())}
            assert ended == {"assigned": 2000, "chosen": 2000}

    def test_server_api_subscribe_and_disconnect_reach_clients_on_all_workers(self, machines: Machines) -> None:
        first = machines[0]
        last = machines[-1]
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

    @pytest.mark.parametrize("is_batch", [False, True], ids=["calls", "batch"])
    @pytest.mark.parametrize("namespace", ["", "plain:"])
    def test_subscriber_gets_exactly_the_publications_between_subscribe_and_unsubscribe(
        self, machines: Machines, is_batch: bool, namespace: str
    ) -> None:
        user = f"member{next(names)}"
        channel = f"{namespace}room{next(names)}"
        membership = {"user": user, "channel": channel}
        rounds = range(10)
        commands: list[dict[str, Any]] = []
        for number in rounds:
            commands += [
                {"subscribe": membership},
                {"publish": {"channel": channel, "data": number}},
                {"unsubscribe": membership},
                {"publish": {"channel": channel, "data": "secret"}},
            ]
        commands += [{"subscribe": membership}, {"publish": {"channel": channel, "data": "last"}}]
        commands += [{"disconnect": {"user": user}}, {"publish": {"channel": channel, "data": "secret"}}]
        with contextlib.ExitStack() as stack:
            clients = [
                stack.enter_context(client)
                for machine in machines
                for client in machine.connect_to_each_worker(1, token=signed(sub=user))
            ]
            if is_batch:
                replies = machines[0].call("batch", {"commands": commands})["replies"]
                assert [reply for reply in replies if "error" in reply] == []
            else:
                for [(method, request)] in map(dict.items, commands):
                    machines[0].api(method, **request)
            for client in clients:
                received = []
                with pytest.raises(ConnectionClosed):
                    for publication in client.publications(channel):
                        received.append(publication["data"])
                assert received == [*rounds, "last"]


def closed_with(client: Client) -> int | None:
    with pytest.raises(ConnectionClosed) as closed:
        client.push()
    return closed.value.rcvd.code if closed.value.rcvd else None
