"""The autoscaler's smoothing of the number of processes."""

from fastcore_client._worker.stabilization import SCALE_DOWN_SECONDS, Stabilizer


class TestStabilizer:
    def test_scale_up_is_immediate_and_scale_down_is_delayed(self) -> None:
        size = Stabilizer(0, 100)
        assert [size.update(now, n) for now, n in ((0, 5), (1, 9), (2, 3), (5, 4))] == [5, 9, 9, 9]
        assert size.update(SCALE_DOWN_SECONDS + 1, 2) == 4
        assert size.update(SCALE_DOWN_SECONDS + 5, 2) == 2

    def test_worker_count_is_clamped_to_minimum_and_maximum(self) -> None:
        size = Stabilizer(2, 4)
        assert [size.update(now, n) for now, n in ((0, 0), (1, 100), (100, 3))] == [2, 4, 3]
