"""What a node says of how it keeps up."""

from fastcore_services.kv.cluster.gossip.node_load import SAMPLE_INTERVAL, STALL_COOLDOWN, LoadMonitor, ResourceUsage


def test_load_is_told_in_steps() -> None:
    strain = LoadMonitor(0, ResourceUsage(1, 0, 0), 0.25)
    assert not strain.is_due(SAMPLE_INTERVAL - 0.1) and strain.is_due(SAMPLE_INTERVAL)
    strain.sample(SAMPLE_INTERVAL, ResourceUsage(1 + 0.42 * SAMPLE_INTERVAL, 0, 0))
    assert strain.load == 40 and not strain.is_stalled(SAMPLE_INTERVAL)


def test_slow_disks_and_processors() -> None:
    strain = LoadMonitor(0, ResourceUsage(0, 0, 0), 0.25)
    strain.sample(5, ResourceUsage(0, 100, 1))
    assert not strain.is_stalled(5)
    strain.sample(10, ResourceUsage(0, 102, 2))
    assert (
        strain.is_stalled(10) and strain.is_stalled(9 + STALL_COOLDOWN) and not strain.is_stalled(10 + STALL_COOLDOWN)
    )
    strain.record_delay(0.3)
    strain.sample(40, ResourceUsage(0, 102, 2))
    assert strain.is_stalled(41)
    strain.sample(60, ResourceUsage(0, 102, 2))
    assert not strain.is_stalled(60)
