"""The fetcher of a worker process resumes after the supervisor has taken its prefetched jobs back."""

from unittest.mock import Mock

import pytest

from fastcore_client._worker import fetcher
from fastcore_client._worker.job_table import CAPACITY
from fastcore_client._worker.prefetch import Prefetch
from tests.support.waiting import eventually


def test_fetcher_resumes_without_being_woken_when_another_process_empties_its_prefetch_buffer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fetcher, "Client", Mock())
    inflight = Mock(slots=1)
    # The supervisor frees the two prefetched jobs, from another process, right after the fetcher has counted them.
    inflight.counts.side_effect = lambda: (2, 0, CAPACITY - 2) if inflight.counts.call_count == 1 else (0, 0, CAPACITY)
    subject = fetcher.Fetcher(Mock(), "w", {}, ("default",), {}, inflight, Prefetch(1), Mock(), None, Mock())
    fetch = Mock(side_effect=lambda _: subject.stop())
    monkeypatch.setattr(subject, "_fetch", fetch)
    subject.start()
    try:
        eventually(lambda: fetch.called, "a fetch")
    finally:
        subject.stop()
