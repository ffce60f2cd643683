"""Stateful tests that compare JobIndex with tests/support/models/jobindex.py."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from fastcore.jobindex import DuplicateJobError, JobIndex, JobIndexFullError
from tests.support.models.jobindex import ModelIndex
from tests.support.short_runs import runs
from tests.toolkit.support.job_index import check_invariants

queues = st.sampled_from(["default", "mail", "", "übergrößen", "critical"])
queue_lists = st.lists(queues, max_size=6)
priorities = st.sampled_from([0, 1, 2, 9, 255])
times = st.one_of(st.integers(0, 20), st.sampled_from([10**6, 1_764_000_000_000, 2**48 - 1]))
nows = st.one_of(st.integers(0, 25), st.sampled_from([10**6, 2**48 - 2, 2**48 - 1, 2**60]))
orders = st.sampled_from(["fair", "strict"])
ids = st.one_of(
    st.integers(0, 12),
    st.sampled_from([2**32, 2**40 - 1, 2**40, 2**63, 2**64 - 1]),
    st.sampled_from(["a", "b", "job", "j" * 255, "ü", ""]),
    st.sampled_from([b"a", b"b", b"\0", b"", bytes(255)]),
)


class JobIndexMachine(RuleBasedStateMachine):
    @initialize(max_jobs=st.integers(3, 30), max_queues=st.integers(2, 5), every=st.sampled_from([0, 1, 2, 3, 16]))
    def begin(self, max_jobs, max_queues, every):
        self.index = JobIndex(max_jobs=max_jobs, max_queues=max_queues, oldest_every=every)
        self.model = ModelIndex(max_jobs, max_queues, every)

    @rule(id=ids, queue=queues, priority=priorities, run_at=times)
    def add(self, id, queue, priority, run_at):
        error = self.model.add(id, queue, priority, run_at)
        if error is None:
            self.index.add(id, queue, priority, run_at)
        else:
            with pytest.raises(DuplicateJobError if error == "duplicate" else JobIndexFullError):
                self.index.add(id, queue, priority, run_at)

    @rule(job_ids=st.lists(ids, max_size=8), queue=queues, priority=priorities, run_at=times)
    def add_many(self, job_ids, queue, priority, run_at):
        before = dict(self.model.jobs)
        errors = [None if self.model.queue(queue) else "full"]
        for id in job_ids:
            if errors[-1] is None:
                errors.append(self.model.add(id, queue, priority, run_at))
        if errors[-1] is None:
            self.index.add_many(iter(job_ids), queue, priority, run_at)
        else:
            self.model.jobs = before
            with pytest.raises(DuplicateJobError if errors[-1] == "duplicate" else JobIndexFullError):
                self.index.add_many(iter(job_ids), queue, priority, run_at)

    @rule(id=ids)
    def discard(self, id):
        assert self.index.discard(id) is (self.model.jobs.pop((type(id), id), None) is not None)

    @rule(data=st.data(), queue=st.none() | queues, priority=st.none() | priorities, run_at=st.none() | times)
    def move(self, data, queue, priority, run_at):
        id = data.draw(st.sampled_from([job.id for job in self.model.jobs.values()]) if self.model.jobs else ids)
        job = self.model.jobs.get((type(id), id))
        changes = {"queue": queue, "priority": priority, "run_at": run_at}
        if job is None:
            with pytest.raises(KeyError):
                self.index.move(id, **changes)
        elif queue is not None and not self.model.queue(queue):
            with pytest.raises(JobIndexFullError):
                self.index.move(id, **changes)
        else:
            self.index.move(id, **changes)
            for name, value in changes.items():
                if value is not None:
                    setattr(job, name, value)

    @rule(names=queue_lists, now=nows, n=st.integers(0, 6), order=orders)
    def claim(self, names, now, n, order):
        peeked = self.model.choose(names, now, order)
        assert self.index.peek(names, now, order) == (None if peeked is None else peeked[0].as_tuple())
        assert self.index.claim(names, now, n, order) == [
            job.as_tuple() for job in self.model.claim(names, now, n, order)
        ]

    @precondition(lambda self: self.model.queues)
    @rule(data=st.data(), weight=st.sampled_from([1, 2, 3, 1000]), paused=st.booleans())
    def settings(self, data, weight, paused):
        name = data.draw(st.sampled_from(sorted(self.model.queues)))
        self.index.set_weight(name, weight)
        (self.index.pause if paused else self.index.resume)(name)
        self.model.queues[name].weight = weight
        self.model.queues[name].paused = paused

    @rule(queue=queues)
    def drop(self, queue):
        assert self.index.drop(queue) == self.model.drop(queue)

    @rule(n=st.integers(0, 5))
    def purge(self, n):
        self.index.purge(n)

    @rule(queue=queues, limit=st.integers(1, 5))
    def pages(self, queue, limit):
        listed, cursor = self.index.page(queue, limit=limit)
        while cursor is not None:
            jobs, cursor = self.index.page(queue, after=cursor, limit=limit)
            assert 0 < len(jobs) <= limit
            listed += jobs
        assert listed == [job.as_tuple() for job in self.model.in_queue(queue)]

    @rule(queue=queues, now=nows, due=st.booleans())
    def pages_filtered_by_due_time(self, queue, now, due):
        listed = []
        cursor = None
        while True:
            jobs, cursor = self.index.page(queue, after=cursor, limit=2, **{"due" if due else "not_due": now})
            listed += jobs
            if cursor is None:
                break
        assert listed == [job.as_tuple() for job in self.model.in_queue(queue) if (job.run_at <= now) == due]

    @rule(now=nows, names=queue_lists)
    def check_queue_stats(self, now, names):
        for name in names:
            jobs = self.model.in_queue(name)
            ready = sum(job.run_at <= now for job in jobs)
            assert self.index.depth(name, now) == (ready, len(jobs) - ready)
            known = self.model.queues.get(name)
            assert self.index.weight(name) == (known.weight if known else 1)
            assert self.index.paused(name) is bool(known and known.paused)
        assert self.index.next_run_at(names) == self.model.next_run_at(names)

    @rule(id=ids)
    def lookup(self, id):
        job = self.model.jobs.get((type(id), id))
        assert (id in self.index) is (job is not None)
        got = self.index.get(id)
        assert got == (job and job.as_tuple())
        assert got is None or type(got.id) is type(id)

    @invariant()
    def is_consistent(self):
        if hasattr(self, "index"):
            assert len(self.index) == len(self.model.jobs)
            assert sorted(self.index.queues()) == sorted(self.model.queues)
            check_invariants(self.index)


TestJobIndexMatchesModel = JobIndexMachine.TestCase
TestJobIndexMatchesModel.settings = settings(max_examples=runs(60), stateful_step_count=40, deadline=None)
