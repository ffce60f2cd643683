"""When problems open and close, their order, and what the webhook is told. Time is simulated."""

import logging
import random
from collections.abc import Iterator

import pytest

from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.common.problems import webhook
from fastcore_services.common.problems.checks import Current, Failures, Level, Occurrences, Series
from fastcore_services.common.problems.conditions import CRITICAL, WARNING, ConditionTable, Layer, Observation
from fastcore_services.common.problems.monitor import INTERVAL_SECONDS, Monitor
from fastcore_services.common.problems.outcomes import LONG_MEMORY_SECONDS, Outcomes, Totals
from fastcore_services.common.problems.tracker import SUBJECTS_MAX
from fastcore_services.common.problems.wording import quote
from fastcore_services.common.process import reload_refusal
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.tasks.config import load_settings

TABLE = ConditionTable("test")
DATABASE = TABLE.add("Database", CRITICAL, Layer.DEPENDENCY, "Start it.", after=10)
REQUESTS = TABLE.add("Requests", CRITICAL, Layer.SYMPTOM, "Look.")
DISK = TABLE.add("Disk", WARNING, Layer.DEPENDENCY, "Free it.", is_local=True)
WEBHOOK = "problems: {webhook: 'https://chat.test/a-secret'}"


class World:
    """The clock, the store of leases and the receiver that the instances of a fleet share."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.instances: list[Instance] = []
        self.messages: list[str] = []
        self.is_store_up = True
        self.receiver_error = ""
        self._leases: dict[str, tuple[str, float]] = {}

    def lease(self, name: str, holder: str, seconds: float) -> bool:
        if not self.is_store_up:
            raise StoreUnavailableError("down")
        current, expires = self._leases.get(name, (holder, 0))
        if current != holder and expires > self.now:
            return False
        self._leases[name] = holder, self.now + seconds
        return True

    def post(self, url: object, text: str) -> str:
        if not self.receiver_error:
            self.messages.append(text)
        return self.receiver_error

    def run(self, seconds: float) -> None:
        for _ in range(int(seconds / INTERVAL_SECONDS)):
            self.now += INTERVAL_SECONDS
            for instance in self.instances:
                instance.monitor.check()
                instance.monitor.notify()

    def count(self, text: str) -> int:
        return sum(message.count(text) for message in self.messages)


class Instance:
    """An instance whose conditions are those in `observed`."""

    def __init__(self, world: World, settings: str = WEBHOOK):
        self._world = world
        self._settings = load_settings(text=settings, environ={}).settings
        self.region = Region(16 << 20)
        self.metrics = Metrics(self.region, series_max=64, slots_max=2)
        self.metrics.claim()
        self.observed: list[Observation] = []
        self.replace_worker()
        world.instances.append(self)

    def replace_worker(self) -> None:
        settings = self._settings
        assert settings is not None
        checks = [Current(lambda: self.observed)]
        world = self._world
        self.monitor = Monitor(
            "tasks", lambda: settings, self.region, self.metrics, checks, world.lease, lambda: world.now
        )

    def names(self) -> list[str]:
        return [problem.name for problem in self.monitor.report().problems]


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    world = World()
    monkeypatch.setattr(webhook, "_post", world.post)
    return world


def test_condition_becomes_a_problem_only_if_it_lasts_and_closes_only_if_it_stays_away(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    instance = Instance(world)
    for _ in range(3):
        instance.observed = [DATABASE.observed("It is down.")]
        world.run(10)
        instance.observed = []
        world.run(5)
    assert not instance.names() and not world.messages
    for _ in range(3):
        instance.observed = [DATABASE.observed("It is down.")]
        world.run(15)
        instance.observed = []
        world.run(10)
        assert [problem.is_recovering for problem in instance.monitor.report().problems] == [True]
    world.run(5)
    assert not instance.names()
    assert (world.count("*Critical:* It is down."), world.count("*Resolved*"), len(world.messages)) == (1, 1, 2)
    assert [(record.levelno, record.message.split()[2]) for record in caplog.records] == [
        (logging.ERROR, "opened:"),
        (logging.WARNING, "closed"),
    ]


def test_critical_problems_come_first_with_causes_above_symptoms_and_recovering_ones_last(world: World) -> None:
    instance = Instance(world)
    instance.observed = [DISK.observed("Full."), REQUESTS.observed("They fail."), DATABASE.observed("It is down.")]
    world.run(15)
    assert instance.names() == ["Database", "Requests", "Disk"]
    instance.observed.pop()
    world.run(5)
    assert instance.names() == ["Requests", "Disk", "Database"]


def test_symptom_of_several_outages_is_posted_again_when_it_comes_by_itself(world: World) -> None:
    instance = Instance(world)
    for number in range(5):
        instance.observed = [DATABASE.observed("It is down.", str(number)), REQUESTS.observed("They fail.")]
        world.run(30)
        instance.observed = [REQUESTS.observed("They fail.")]
        world.run(10)
        instance.observed = []
        world.run(30)
    world.messages.clear()
    instance.observed = [REQUESTS.observed("They fail.")]
    world.run(5)
    assert world.count("They fail.") == 1


def test_detail_is_listed_but_not_posted(world: World) -> None:
    instance = Instance(world)
    instance.observed = [REQUESTS.observed("They fail.", detail="One is `/reset/a-token`.")]
    world.run(5)
    assert instance.monitor.report().problems[0].summary == "They fail. One is `/reset/a-token`."
    assert world.count("They fail.") == 1 and not world.count("a-token")


def test_open_problem_is_a_metric_whose_series_is_freed_when_it_closes(world: World) -> None:
    instance = Instance(world)
    for number in range(100):  # The registry has room for 64 series.
        instance.observed = [REQUESTS.observed("They fail.", f"route-{number}")]
        world.run(20)
    [line] = [line for line in instance.metrics.prometheus().decode().splitlines() if "fastcore_problem{" in line]
    assert 'problem="Requests"' in line and 'subject="route-99"' in line and line.endswith(" 1")


@pytest.mark.parametrize("is_store_up", [True, False], ids=["with its store", "without its store"])
def test_fleet_posts_a_shared_problem_once(world: World, is_store_up: bool) -> None:
    fleet = [Instance(world) for _ in range(3)]
    world.run(10)
    world.is_store_up = is_store_up
    for instance in fleet:  # They notice it one after another.
        instance.observed = [DATABASE.observed("It is down.")]
        world.run(60)
    world.is_store_up = True
    for instance in fleet:
        instance.observed = []
    world.run(20)
    assert (world.count("It is down."), world.count("*Resolved*")) == (1, 1)


def test_problem_that_only_one_instance_of_a_fleet_has_is_posted(world: World) -> None:
    _, second, third = (Instance(world) for _ in range(3))
    second.observed = [REQUESTS.observed("They fail.")]
    world.run(10)
    world.is_store_up = False
    third.observed = [DISK.observed("It is full.")]
    world.run(10)
    assert (world.count("They fail."), world.count("It is full.")) == (1, 1)


def test_new_worker_neither_posts_a_problem_again_nor_closes_it_before_it_has_rates(world: World) -> None:
    instance = Instance(world)
    instance.observed = [REQUESTS.observed("They fail.")]
    world.run(10)
    instance.replace_worker()
    instance.observed = []
    world.run(20)
    instance.observed = [REQUESTS.observed("They fail.")]
    world.run(60)
    assert len(world.messages) == 1


def test_problem_that_keeps_returning_is_posted_four_times_and_ends_after_a_quiet_period(world: World) -> None:
    instance = Instance(world)
    for _ in range(50):
        instance.observed = [REQUESTS.observed("They fail.")]
        world.run(30)
        instance.observed = []
        world.run(30)
    assert (world.count("They fail."), world.count("It keeps returning"), world.count("*Resolved*")) == (4, 1, 3)
    world.run(900)
    assert world.count("*Resolved*") == 4


def test_failed_post_is_a_problem_and_is_repeated(world: World) -> None:
    instance = Instance(world)
    world.receiver_error = "it responds with status 500"
    instance.observed = [REQUESTS.observed("They fail.")]
    world.run(60)
    assert instance.names() == ["Requests", "WebhookFailing"]
    world.receiver_error = ""
    world.run(60)
    assert world.count("They fail.") == 1 and instance.names() == ["Requests"]


def test_text_from_a_stranger_cannot_mention_link_or_control_a_terminal(world: World) -> None:
    path = "/`<!channel>`\x1b[2J\n<https://evil.test|click>"
    Instance(world).observed = [REQUESTS.observed(f"{quote(path)} fails at redis://:hunter2@host.")]
    world.run(5)
    first_line = world.messages[0].splitlines()[0]
    assert first_line.startswith("*Critical:* `/'&lt;!channel&gt;'?[2J &lt;https://evil.test|click&gt;` fails at")
    assert "hunter2" not in first_line


def test_subjects_beyond_the_limit_are_counted_and_do_not_displace_known_ones(world: World) -> None:
    instance = Instance(world)
    instance.observed = [REQUESTS.observed("It fails.", f"route-{number}") for number in range(500)]
    world.run(5)
    instance.observed.reverse()
    world.run(30)
    summaries = [problem.summary for problem in instance.monitor.report().problems]
    assert len(summaries) == SUBJECTS_MAX + 1 and "There are 490 more like this: It fails." in summaries
    assert len(world.messages) == 1


def test_list_says_so_if_the_checks_have_stopped(world: World) -> None:
    instance = Instance(world)
    world.now += 60
    assert instance.names() == ["ChecksStalled"]


@pytest.mark.parametrize(("ignored", "names"), [("ReloadRefused", []), ("ReloadRefused:other", ["ReloadRefused"])])
def test_ignored_condition_is_no_problem(world: World, ignored: str, names: list[str]) -> None:
    instance = Instance(world, f"problems: {{ignore: ['{ignored}']}}")
    reload_refusal.record(instance.region, "a typo")
    world.run(5)
    assert instance.names() == names


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ("ignore: [TasksFailng]", "no condition 'TasksFailng'; did you mean TasksFailing?"),
        ("ignore: ['GatewaySlow:reports']", "no condition 'GatewaySlow'"),
        ("webhook: 'chat.test/a-secret'", "must start with https://"),
        ("webhook: 'https://user:a-secret@chat.test/'", "must not contain a user name"),
    ],
)
def test_invalid_setting_is_an_error_that_does_not_reveal_the_url(setting: str, error: str) -> None:
    [problem] = load_settings(text=f"problems: {{{setting}}}", environ={}).problems
    assert error in str(problem) and "a-secret" not in str(problem)


def simulate(gap: float, failing: range, seconds: int, per_gap: int = 1) -> Iterator[tuple[int, bool]]:
    """Yield for each interval whether a subject counts as failing. It has events every `gap` seconds."""
    outcomes = Outcomes(LONG_MEMORY_SECONDS)
    events = 0
    failures = 0
    for now in range(0, seconds, 5):
        if now % gap == 0:
            events += per_gap
            failures += per_gap * (now in failing)
        outcomes.record(now, {"route": Totals(events, failures)})
        yield now, any(outcomes.failing(0.02))


@pytest.mark.parametrize(("gap", "per_gap"), [(5, 5000), (5, 1), (60, 1), (120, 1), (300, 1), (3600, 1)])
def test_failures_count_without_interruption_from_their_third_interval_until_soon_after_their_end(
    gap: int, per_gap: int
) -> None:
    times = [now for now, is_failing in simulate(gap, range(3600, 21_600), 40_000, per_gap) if is_failing]
    assert times == list(range(3600 + 2 * gap, times[-1] + 5, 5))
    assert 21_600 <= times[-1] < 21_600 + max(20, gap)


def test_failures_that_arrive_at_random_once_a_minute_count_without_interruption() -> None:
    arrivals = random.Random(1)
    outcomes = Outcomes(LONG_MEMORY_SECONDS)
    failures = 0
    verdicts = []
    for now in range(0, 3600, 5):
        failures += arrivals.random() < 5 / 60
        outcomes.record(now, {"route": Totals(failures, failures)})
        verdicts.append(any(outcomes.failing()))
    assert all(verdicts[verdicts.index(True) :])


@pytest.mark.parametrize("gap", [10, 20, 30, 45, 90])
def test_page_that_fails_among_many_that_work_counts_without_interruption(gap: int) -> None:
    """Each gateway of a fleet sees only some of its requests."""
    outcomes = Outcomes()
    times = []
    for now in range(0, 1200, 5):
        outcomes.record(now, {"route": Totals(now * 30 // max(gap, 30), min(now, 600) // gap)})
        if any(outcomes.failing(0.02)):
            times.append(now)
    assert times == list(range(3 * gap, times[-1] + 5, 5))
    assert 600 - gap <= times[-1] < 600 + 4 * gap


def test_outage_stops_counting_soon_although_rare_failures_go_on() -> None:
    outcomes = Outcomes()
    for now in range(0, 300, 5):
        outcomes.record(now, {"route": Totals(1000 * now, 999 * min(now, 100) + now)})
        assert any(outcomes.failing(0.02)) == (15 <= now < 130)


def test_counter_of_only_failures_does_not_add_up_distant_ones() -> None:
    outcomes = Outcomes()
    for now in range(0, 3600, 5):
        outcomes.record(now, {"elections": Totals(now // 300, now // 300)})
        assert not any(outcomes.failing())


def test_single_burst_of_failures_does_not_count() -> None:
    assert not any(is_failing for _, is_failing in simulate(5, range(100, 110), 300, per_gap=1000))


def test_busy_subject_that_falls_silent_stops_counting_after_half_a_minute() -> None:
    outcomes = Outcomes()
    for now in range(0, 100, 5):
        outcomes.record(now, {"task": Totals(min(now, 60), min(now, 60))})
        assert any(outcomes.failing()) == (15 <= now <= 90)


def test_metric_checks_observe_gauges_counters_and_histograms() -> None:
    metrics = Metrics(series_max=16, slots_max=1)
    checks = [
        Level(DISK, Series(metrics, "used", "disk"), "{subject} is at {value}", above=90),
        Failures(REQUESTS, Series(metrics, "calls", "", {"code": {"500"}}), "{failures} of {events}", share=0.2),
        Failures(REQUESTS, Series(metrics, "call_seconds"), "{failures} slow in {time}", slower_than=2),
        Occurrences(DISK, Series(metrics, "lost"), "{number} lost"),
    ]
    metrics.gauge("used", disk="a").set(90)
    metrics.gauge("used", disk="b").set(91)
    for now in range(0, 20, 5):
        for code in ("200", "500"):
            metrics.counter("calls", code=code).inc()
        for seconds in (0.1, 3):
            metrics.histogram("call_seconds").observe(seconds)
        metrics.counter("lost").inc(now == 10)
        for check in checks:
            check.sample(now)
    summaries = [observation.summary for check in checks for observation in check.observe()]
    assert summaries == ["`b` is at 91", "3 of 6", "3 slow in 15 seconds", "1 lost"]
