"""How a node treats leaderless prefixes when the nodes' `leaderless` settings differ."""

import pytest
from msgspec.structs import replace

from fastcore_services.kv.cluster.metadata.state import Cluster, Leaderless, Node
from fastcore_services.kv.cluster.prefixes import PrefixPolicy, reconcile_prefixes

REGISTER = Leaderless("a:", "register", 3, 1, 1)


def make_node(number: int, *leaderless: Leaderless) -> Node:
    return Node(number, "host", number, leaderless=leaderless)


def reconcile(me: Node, *others: Node) -> list[PrefixPolicy]:
    return list(reconcile_prefixes(Cluster(1, 3, {node.id: node for node in (me, *others)}, {}), me))


@pytest.mark.parametrize(
    ("own", "described"),
    [
        ((), "not listed"),
        ((replace(REGISTER, n=2),), "{kind: register, n: 2}"),
        ((replace(REGISTER, kind="set"),), "{kind: set, n: 3}"),
    ],
    ids=["missing", "n", "kind"],
)
def test_key_prefix_is_refused_only_by_the_node_whose_config_differs_from_the_majority(
    own: tuple[Leaderless, ...], described: str
) -> None:
    odd = make_node(1, *own)
    two = make_node(2, REGISTER)
    three = make_node(3, REGISTER)
    [policy] = reconcile(odd, two, three)
    assert policy.refusal.endswith(f"'a:' is {described} on node 1, but {{kind: register, n: 3}} on node 2")
    assert reconcile(two, odd, three) == [PrefixPolicy("a:", 1, 1)]


def test_two_nodes_that_configure_a_key_prefix_differently_both_refuse_to_serve_it() -> None:
    one = make_node(1, REGISTER)
    two = make_node(2)
    assert reconcile(one, two)[0].refusal and reconcile(two, one)[0].refusal


def test_key_prefix_uses_the_largest_read_and_write_quorums_if_node_configs_differ() -> None:
    nodes = make_node(1, REGISTER), make_node(2, replace(REGISTER, r=2)), make_node(3, replace(REGISTER, w=3))
    assert reconcile(*nodes) == [PrefixPolicy("a:", 2, 3)]


def test_key_prefix_config_comparison_ignores_failed_nodes() -> None:
    others = replace(make_node(2), failed=True), replace(make_node(3), failed=True)
    assert reconcile(make_node(1, REGISTER), *others) == [PrefixPolicy("a:", 1, 1)]
