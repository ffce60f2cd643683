"""What operators see, and what they change by hand."""

from fastcore_services.tasks.core.reports import Done, Failed
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import Filter, State
from tests.support.contracts.tasks_bench import NOW, Bench, Contract, S


class Operators(Contract):
    def test_they_look_and_change(self, bench: Bench) -> None:
        bench.push("soon", at=format_time(NOW + 60 * S))
        bench.push("ready")
        bench.push("retry")
        assert bench.all_taken() == ["ready", "retry"]
        bench.fail("retry")
        bench.ack("ready")
        assert (bench.jids("scheduled"), bench.jids("retries")) == (["soon"], ["retry"])
        assert bench.store.kill("retry", bench.now) and not bench.store.kill("none", bench.now)
        bench.restart()
        assert bench.counts() == {"scheduled": 1, "dead": 1} and bench.jids("dead") == ["retry"]
        assert bench.store.requeue("retry", bench.now)
        assert bench.taken() == "retry"
        [job] = bench.jobs("leased")
        assert (job.died, job.failures, job.crashes) == (0, 0, 0)
        assert bench.store.requeue("soon", bench.now)
        assert bench.taken() == "soon"
        for change in (bench.store.requeue, bench.store.kill, bench.store.discard):
            assert not change("soon", bench.now)  # somebody has it
        bench.push("gone", at=format_time(NOW + 60 * S))
        assert bench.store.discard("gone", bench.now) and not bench.store.discard("gone", bench.now)
        assert bench.counts() == {"leased": 2}
        bench.store.kill("soon", bench.now)
        bench.fail("soon", final=True)
        assert bench.store.discard("soon", bench.now)
        assert bench.counts() == {"leased": 1}

    def test_a_failed_job_that_is_asked_for_again_is_no_retry_any_more(self, bench: Bench) -> None:
        bench.push("a")
        bench.taken()
        bench.fail("a")
        bench.store.requeue("a", bench.now)
        assert bench.counts() == {"ready": 1} and bench.jids("retries") == []

    def test_pause_outlives_a_restart(self, bench: Bench) -> None:
        bench.push("a")
        bench.store.pause(["default", "empty"], True)
        bench.store.sync()
        assert bench.fetch() is None and bench.store.next_due(["default"], bench.now) is None
        bench.restart()
        assert bench.fetch() is None
        assert {queue.name for queue in bench.store.queues(bench.now) if queue.paused} == {"default", "empty"}
        bench.push("x", queue="empty")
        assert bench.fetch("empty") is None
        bench.store.pause(["*"], False)
        due = bench.store.next_due(["default"], bench.now)
        assert due is not None and due <= bench.now
        assert bench.all_taken("default", "empty") == ["a", "x"]

    def test_queues_are_emptied(self, bench: Bench) -> None:
        for number in range(5):
            bench.push(f"a{number}", queue="a", at=format_time(NOW + number * S))
            bench.push(f"b{number}", queue="b")
        assert bench.taken("a") == "a0"
        bench.store.remove_queues(["a", "none"])
        assert bench.counts() == {"ready": 5, "leased": 1}
        bench.ack("a0")
        bench.push("a1", queue="a")
        assert bench.taken("a") == "a1"
        bench.store.remove_queues(["*"])
        assert bench.counts() == {"leased": 1}

    def test_figures_of_queues(self, bench: Bench) -> None:
        for number in range(4):
            bench.push(str(number), custom={"priority": number})
            bench.now += S
        bench.push("later", at=format_time(bench.now + S))
        assert bench.all_taken(n=2) == ["3", "2"]
        bench.now += 2 * S
        bench.ack("3")
        bench.fail("2")
        [figures] = bench.store.queues(bench.now)
        assert (figures.name, figures.ready, figures.delayed, figures.leased) == ("default", 3, 1, 0)
        assert (figures.pushed, figures.done, figures.failed) == (5, 1, 1)
        assert (figures.oldest, figures.paused, figures.limit, figures.service_seconds) == (NOW, False, None, 2.0)

    def test_how_long_a_job_ran_is_for_its_worker_to_say(self, bench: Bench) -> None:
        """One that takes several at a time has each of them for as long as all take."""
        for number in range(10):
            bench.push(str(number))
        taken = bench.all_taken()
        bench.now += 10 * S
        bench.report(done=[Done(jid, ran=1.0) for jid in taken[:9]], failed=[Failed(taken[9], ran=1.0)])
        [figures] = bench.store.queues(bench.now)
        assert figures.service_seconds == 1.0

    def test_filters(self, bench: Bench) -> None:
        for jid, jobtype, queue in (("a", "mail", "x"), ("b", "mail", "y"), ("c", "report", "x")):
            bench.push(jid, jobtype=jobtype, queue=queue, args=[f"<{jid}>"])
        assert bench.jids("ready", jobtype="mail") == ["a", "b"]
        assert bench.jids("ready", queue="x") == ["a", "c"]
        assert bench.jids("ready", jids=frozenset("bc")) == ["c", "b"]
        assert bench.jids("ready", text="*<c>*") == ["c"]
        assert bench.jids("ready", text="<c>") == []
        assert bench.jids("dead") == []

    def test_pages(self, bench: Bench) -> None:
        expected: dict[State, list[str]] = {"ready": [], "scheduled": [], "retries": [], "leased": [], "dead": []}
        for state in ("leased", "retries", "dead", "ready", "scheduled"):
            for number in range(5):
                bench.now += 1
                jid = f"{state}{number}"
                expected[state].append(jid)
                at = {"at": format_time(bench.now + 1000 * S)} if state == "scheduled" else {}
                bench.push(jid, queue="q" if state == "ready" else state, **at)
                if state in ("leased", "retries", "dead"):
                    bench.taken(state)
                if state == "retries":
                    bench.fail(jid)
                if state == "dead":
                    bench.fail(jid, final=True)
        backwards: list[tuple[State, list[str], Filter]] = [("dead", expected["dead"][::-1], Filter(newest_first=True))]
        for state, jids, chosen in [*((state, jids, Filter()) for state, jids in expected.items()), *backwards]:
            for limit in (2, 5, 100):
                found, after, pages = [], None, 0
                while pages == 0 or after is not None:
                    page = bench.store.jobs(state, chosen, bench.now, after, limit)
                    assert len(page.jobs) <= limit
                    found += [job.jid for job in page.jobs]
                    after, pages = page.after, pages + 1
                    assert pages < 10
                assert found == jids, (state, limit)
        first = bench.store.jobs("dead", Filter(newest_first=True), bench.now, None, 2)
        rest = bench.store.jobs("dead", Filter(newest_first=True), bench.now, first.after)
        assert [job.jid for job in first.jobs + rest.jobs] == expected["dead"][::-1]

    def test_flush(self, bench: Bench) -> None:
        bench.push("leased", custom={"unique_for": 60})
        bench.taken()
        bench.push("waits")
        bench.push("dead")
        bench.store.kill("dead", bench.now)
        bench.store.flush()
        assert bench.counts() == {}
        bench.ack("leased")
        bench.push("again", custom={"unique_for": 60})
        assert bench.taken() == "again"
        bench.restart()
        assert bench.counts() == {"leased": 1}

    def test_why(self, bench: Bench) -> None:
        assert bench.why("a") == ""
        bench.push("a", at=format_time(NOW + S), custom={"expires_at": format_time(NOW + S)})
        assert bench.why("a") == (
            f"waiting: the job is not due before {format_time(NOW + S)}; no live worker fetches from the queue"
        )
        bench.fetch()
        bench.now += S
        assert bench.why("a") == "waiting: the job has expired and will be dropped instead of being fetched"
        bench.push("b")
        assert bench.why("b") == "waiting: the job is one of 2 ready jobs in the queue"
        bench.store.pause(["default"], True)
        assert bench.why("b") == "waiting: the queue is paused"
        bench.store.pause(["default"], False)
        assert bench.taken() == "b"
        assert bench.why("b") == f"leased: the job is leased to worker w until {format_time(bench.now + 1800 * S)}"
        bench.store.cancel(["b"], bench.now)
        assert bench.why("b").endswith("cancellation was requested")
        bench.push("c")
        bench.taken()
        bench.fail("c")
        assert bench.why("c").endswith("after failure 1")
        bench.store.kill("c", bench.now)
        assert bench.why("c") == f"dead: the job has been dead since {format_time(bench.now)}: broke"
