"""How the nodes of a cluster run it together.

Pure, without sockets, files or clocks:

state       the document that group 0 keeps: nodes, groups of slots, and who holds them
commands    what changes it
placement   where copies belong
levelling   so that each node has its share
plan        the next safe steps towards that, and who should lead
bootstrap   the one-time creation of a cluster
clocks      the skew between the nodes' clocks
foreign     nodes of other clusters that have been refused

agent       the part of each node: follows the document, and leads the others while it leads group 0
copies      the groups that it has
skipping    agreement on skipping a log entry
checksums   compares replicas
register    how the document is changed
heard       what nodes say of themselves
messages    all that they tell each other
host        what an agent stands on: fastcore._internal.kvserver.Node

membership  SWIM: who seems to be up, and where
rumours     what members tell each other about members

With them:

running     an agent with its greenlets, its file (record) and its connections (links)
changelog   describes changes of membership and liveness for the log
transport   carries gossip by UDP

docs/kv/cluster.md tells how they think.
"""
