"""The meter of usage in shared memory, against a model and with concurrent processes."""

import collections
import os
import random
import signal
from datetime import date, timedelta

import pytest

from fastcore._internal.proxy.meter import BatchTotals, Meter, meter_size, pack_batch
from fastcore.shm import Region

TODAY = date(2027, 1, 29)


def no_yield():
    pass


def new_meter(capacity=64):
    meter = Meter(Region(meter_size(capacity) + (1 << 16)), capacity)
    meter.start_day(TODAY)
    return meter


def entries_of(batch):
    totals = BatchTotals()
    totals.add(batch, 0, no_yield)
    return {name: (units, requests, keys) for name, units, requests, keys, _ in totals}


@pytest.mark.parametrize("seed", range(5))
def test_counts_and_batches_agree_with_a_model(seed):
    rng = random.Random(seed)
    meter = new_meter()
    names = [f"consumer-{number}" for number in range(20)]
    today = TODAY
    usage = collections.Counter()  # By day and name, on all machines.
    charged = collections.Counter()
    taken = collections.Counter()

    def take():
        for day, batch in meter.take_batches():
            taken.update({(day, name): units for name, (units, _, _) in entries_of(batch).items()})

    def expected(name):
        days = [today.replace(day=number) for number in range(1, today.day + 1)]
        return usage[today, name], sum(usage[day, name] for day in days)

    for _ in range(2000):
        name = rng.choice(names)
        units = rng.choice([1, 1, -1, 0, 300, 10**12])
        step = rng.random()
        if step < 0.6:
            assert meter.charge(name, units)
            usage[today, name] += units
            charged[today, name] += units
        elif step < 0.85:
            day = today - timedelta(rng.randrange(3))
            assert meter.add_batch(day, pack_batch([(name, units, 1)]))
            usage[day, name] += units
        elif step < 0.97:
            take()
        elif step < 0.99:
            take()
            today += timedelta(rng.choice([1, 1, 9]))
            meter.start_day(today)
        else:  # The store has forgotten one consumer.
            take()
            for key in [key for key in usage if key[1] == name]:
                del usage[key]
            meter.replace_usage({each: expected(each) for each in names if each != name}, no_yield)
        assert meter.usage(name) == expected(name)
    take()
    assert taken == charged
    assert {name: meter.usage(name) for name in names} == {name: expected(name) for name in names}


def test_totals_of_many_batches_agree_with_a_model():
    rng = random.Random(1)
    meter = new_meter(8192)
    totals = BatchTotals()
    expected = {}
    for at, size in enumerate([1, 31, 32, 33, 5000, 2, 5000]):
        for number in rng.sample(range(6000), size):
            name = f"consumer-{number}"
            units = rng.randrange(-5, 100)
            key = 1 << rng.randrange(64)
            meter.charge(name, units, keys=key)
            _, known_units, known_requests, known_keys, _ = expected.get(name, (name, 0, 0, 0, 0))
            expected[name] = name, known_units + units, known_requests + 1, known_keys | key, at
        [(_, batch)] = meter.take_batches()
        totals.add(batch, at, no_yield)
        assert sorted(totals) == sorted(expected.values())


def test_batch_has_the_requests_and_keys_since_the_previous_one():
    meter = new_meter()
    meter.charge("acme", 5, keys=1)
    meter.charge("acme", -2, requests=0, keys=1 << 63)
    [(day, batch)] = meter.take_batches()
    assert (day, entries_of(batch)) == (TODAY, {"acme": (3, 1, 1 | 1 << 63)})
    assert meter.take_batches() == []
    assert meter.usage("acme") == (3, 3)


@pytest.mark.parametrize("name", ["short", "long" * 100])
def test_full_meter_refuses_new_accounts_until_the_month_ends(name):
    meter = new_meter(16)
    accepted = [number for number in range(40) if meter.charge(f"{name}{number}", 1)]
    assert 0 < len(accepted) <= 16 and meter.fullness == 1
    assert meter.charge(f"{name}0", 1)
    assert not meter.add_batch(TODAY, pack_batch([("another" * 60, 1, 1)]))
    meter.start_day(TODAY + timedelta(1))
    assert meter.usage(f"{name}0") == (0, 2)
    meter.start_day(date(2027, 2, 1))
    assert meter.fullness == 0 and meter.charge(f"{name}39", 1)


def test_batch_that_is_cut_off_or_damaged_is_reported():
    batch = pack_batch([("acme", 1000, 1000)])
    meter = new_meter()
    for end in range(1, len(batch)):
        assert not meter.add_batch(TODAY, batch[:end])
        with pytest.raises(ValueError, match="malformed at byte 0"):
            entries_of(batch[:end])
    assert meter.usage("acme") == (0, 0)
    rng = random.Random(1)
    for _ in range(2000):
        meter.add_batch(TODAY, rng.randbytes(rng.randrange(40)))


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_processes_lose_no_charge_while_batches_are_taken_and_another_is_killed():
    meter = new_meter(8192)
    rounds = 20

    def fork(prefix, count):
        if pid := os.fork():
            return pid
        for _ in range(count):
            for number in range(1000):
                meter.charge(f"{prefix}{number}", 1)
        os._exit(0)

    victim = fork("victim", 10**6)
    running = {fork("shared", rounds) for _ in range(3)}
    totals = BatchTotals()
    while running:
        running = {pid for pid in running if os.waitpid(pid, os.WNOHANG)[0] == 0}
        for _, batch in meter.take_batches():
            totals.add(batch, 0, no_yield)
    os.kill(victim, signal.SIGKILL)
    os.waitpid(victim, 0)
    shared = {(units, requests) for name, units, requests, *_ in totals if name.startswith("shared")}
    assert shared == {(3 * rounds, 3 * rounds)}
    assert all(meter.charge(f"victim{number}", 1) for number in range(1000))
