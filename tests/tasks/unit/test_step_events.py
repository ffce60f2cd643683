"""Which stream events are stored with a step."""

from concurrent.futures import ThreadPoolExecutor

from fastcore_client._internal.step_events import BYTES_MAX, GONE, StepEvents, detach


def test_step_keeps_a_bounded_start_of_its_events() -> None:
    events = StepEvents()
    with events.recording("step"):
        for _ in range(10):
            events.record(b'"%b"' % (b"x" * (BYTES_MAX // 3)), is_in_job_context=True)
        result, kept = detach(events.attach("step", 7))
    assert (result, len(kept), kept[-1]) == (7, 3, GONE)


def test_event_of_a_thread_that_predates_the_step_is_reported_as_gone() -> None:
    events = StepEvents()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with events.recording("step"):
            events.record(b'"own"', is_in_job_context=True)
            pool.submit(events.record, b'"log"', is_in_job_context=False).result()
            assert detach(events.attach("step", None)) == (None, ["own", GONE])
