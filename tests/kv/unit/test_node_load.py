"""The CPU load and stall state that a node reports through gossip."""

from fastcore_services.kv.cluster.gossip.node_load import SAMPLE_INTERVAL, STALL_COOLDOWN, LoadMonitor, ResourceUsage


def test_cpu_load_is_sampled_periodically_and_rounded() -> None:
    monitor = LoadMonitor(0, ResourceUsage(1, 0, 0), 0.25)
    assert not monitor.is_due(SAMPLE_INTERVAL - 0.1) and monitor.is_due(SAMPLE_INTERVAL)
    monitor.sample(SAMPLE_INTERVAL, ResourceUsage(1 + 0.42 * SAMPLE_INTERVAL, 0, 0))
    assert monitor.load == 40 and not monitor.is_stalled(SAMPLE_INTERVAL)


def test_slow_syncs_mark_the_node_as_stalled_until_the_cooldown_ends() -> None:
    monitor = LoadMonitor(0, ResourceUsage(0, 0, 0), 0.25)
    monitor.sample(5, ResourceUsage(0, 100, 1))
    assert not monitor.is_stalled(5)
    monitor.sample(10, ResourceUsage(0, 102, 2))
    assert (
        monitor.is_stalled(10)
        and monitor.is_stalled(9 + STALL_COOLDOWN)
        and not monitor.is_stalled(10 + STALL_COOLDOWN)
    )
    monitor.sample(60, ResourceUsage(0, 104, 9, bulk=True))
    assert not monitor.is_stalled(60)
