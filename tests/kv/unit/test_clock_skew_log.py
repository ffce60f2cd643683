"""The log reports each change in the state of a node's clock once."""

from fastcore_services.kv.cluster.metadata.changelog import describe_skew


def test_clock_skew_is_logged_when_it_starts_changes_sign_and_ends() -> None:
    skewed: dict[int, float] = {}
    offsets = (0, 600, 601, -600, -601, 0, 0)
    assert [text for offset in offsets for _, _, text in describe_skew(skewed, {2: offset})] == [
        "clock skew: the clock of node 2 is 600.0 s ahead of the cluster's median",
        "clock skew: the clock of node 2 is 600.0 s behind the cluster's median",
        "the clock of node 2 is synchronized again",
    ]
