"""What a node says of how it keeps up."""

from fastcore_services.kv.cluster.gossip.node_load import REST, SPAN, Figures, Strain


def test_load_is_told_in_steps() -> None:
    strain = Strain(0, Figures(1, 0, 0), 0.25)
    assert not strain.is_due(SPAN - 0.1) and strain.is_due(SPAN)
    strain.look(SPAN, Figures(1 + 0.42 * SPAN, 0, 0))
    assert strain.load == 40 and not strain.is_stalled(SPAN)


def test_slow_disks_and_processors() -> None:
    strain = Strain(0, Figures(0, 0, 0), 0.25)
    strain.look(5, Figures(0, 100, 1))
    assert not strain.is_stalled(5)
    strain.look(10, Figures(0, 102, 2))
    assert strain.is_stalled(10) and strain.is_stalled(9 + REST) and not strain.is_stalled(10 + REST)
    strain.woke(0.3)
    strain.look(40, Figures(0, 102, 2))
    assert strain.is_stalled(41)
    strain.look(60, Figures(0, 102, 2))
    assert not strain.is_stalled(60)
