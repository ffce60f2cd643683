"""How a cluster begins: nodes whose settings name the same others think out the same first document, each for itself.

They do so when most of them have said that they know of none. So a node whose disk has been lost does not begin anew
beside those that remember: it gets their document, which knows its old directory (state.Node.home).
"""

import hashlib
from collections.abc import Mapping, Sequence

from fastcore_services.kv.cluster.messages import Word
from fastcore_services.kv.cluster.placement import found
from fastcore_services.kv.cluster.state import Node, encode


class Founding:
    """nodes: all that begin, with nothing but id and address; groups, replicas: as in placement.found."""

    def __init__(self, nodes: Sequence[Node], groups: int, replicas: int):
        self.cluster = found(sorted(nodes, key=lambda node: node.id), groups=groups, replicas=replicas)
        self.name = hashlib.sha256(encode(self.cluster)).hexdigest()[:16]
        """The same where the settings are."""

    def is_agreed(self, me: int, words: Mapping[int, Word]) -> bool:
        agreeing = {me, *(node for node, word in words.items() if word.founds == self.name)}
        return 2 * len(agreeing & set(self.cluster.nodes)) > len(self.cluster.nodes)

    def trouble(self, words: Mapping[int, Word]) -> str:
        """Why it takes long, for people."""
        others = sorted(node for node, word in words.items() if word.founds not in ("", self.name))
        if others:
            return (
                f"node {others[0]} would found another cluster: `peers`, `groups` and `replicas` are not the same there"
            )
        return "no cluster yet: most of the nodes that `peers` names must be up"
