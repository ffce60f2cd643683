"""The conditions that a key-value node watches for. Each has an entry in the runbook."""

from fastcore_services.common.problems.conditions import CRITICAL, WARNING, ConditionTable, Layer

CONDITIONS = ConditionTable("kv")
_add = CONDITIONS.add

DISK_ADVICE = "Delete keys, free other disk space or enlarge the volume. No restart is needed."
MEMORY_ADVICE = (
    "Raise the limit, delete keys, set TTLs, or choose an eviction policy. In a sharded cluster, add a node."
)
ROLLING_CHANGE_SECONDS = 300  # Settings differ between the nodes for as long as a rolling restart takes.

# --- One node ---

READ_ONLY = _add(
    "KvReadOnly",
    CRITICAL,
    Layer.DEPENDENCY,
    "The server log has the error. Fix the disk and restart the node; acknowledged writes are intact.",
    is_local=True,
)
MEMORY_FULL = _add("KvMemoryFull", CRITICAL, Layer.DEPENDENCY, MEMORY_ADVICE, is_local=True)
MEMORY_HIGH = _add("KvMemoryHigh", WARNING, Layer.DEPENDENCY, MEMORY_ADVICE, after=20, is_local=True)
SNAPSHOT_FAILED = _add(
    "KvSnapshotFailed",
    WARNING,
    Layer.SERVICE,
    "See the server log. Usually the disk has no space for a second snapshot, or memory is short.",
    after=60,
    is_local=True,
)
SLOW_DISK = _add(
    "KvSlowDisk",
    WARNING,
    Layer.DEPENDENCY,
    "Look for other processes on the disk with `iostat -x 1`, or move the data directory to a faster one.",
    after=60,
    is_local=True,
)
CONNECTIONS_HIGH = _add(
    "KvConnectionsHigh",
    WARNING,
    Layer.SERVICE,
    "Raise the limit, or look for an application that leaks connections. Further ones are refused.",
    after=20,
    is_local=True,
)
CONNECTIONS_REJECTED = _add(
    "KvConnectionsRejected",
    CRITICAL,
    Layer.SERVICE,
    "Raise `limits.clients`, or look for an application that leaks connections.",
    is_local=True,
)
EXPIRY_PAUSED = _add(
    "KvExpiryPaused",
    WARNING,
    Layer.SERVICE,
    "Finish `fastcore kv import --follow` before applications use the store. If the importer has exited, run it "
    "again, or keep the keys as they are with `fastcore kv import --accept`, which resumes expiry.",
    after=60,
)
CLOCK_WRONG = _add(
    "KvClockWrong",
    WARNING,
    Layer.DEPENDENCY,
    "Correct the system clock, for example with NTP. No restart is needed.",
    after=30,
    is_local=True,
)
CLOCK_JUMPED = _add(
    "KvClockJumped",
    WARNING,
    Layer.DEPENDENCY,
    "Check the system clock. Keys written since the jump expire on time; reset other TTLs with EXPIRE.",
    is_local=True,
)

# --- The cluster. Observations of these often have advice of their own. ---

NOT_IN_CLUSTER = _add(
    "KvNotInCluster",
    CRITICAL,
    Layer.PROCESS,
    "If this persists, check that the nodes reach each other by TCP and UDP and have the same peer_secret.",
    after=30,
    is_local=True,
)
GROUPS_WITHOUT_LEADER = _add(
    "KvGroupsWithoutLeader",
    CRITICAL,
    Layer.DEPENDENCY,
    "Unless this is an election, which takes seconds, a majority of the replicas is down: start them again. "
    "If they are lost for good, stop all survivors and run `fastcore kv repair --force-new-cluster` on one.",
    after=10,
)
REPLICAS_DIVERGED = _add("KvReplicasDiverged", CRITICAL, Layer.DEPENDENCY, "Run `fastcore kv verify`.")
NODE_DOWN = _add(
    "KvNodeDown",
    WARNING,
    Layer.PROCESS,
    "Start it again. If it will not return, run `fastcore kv remove` and add another node.",
    after=25,
)
LINK_BROKEN = _add(
    "KvLinkBroken",
    WARNING,
    Layer.DEPENDENCY,
    "Both are running. Check the network and the firewalls between their peer ports, in both directions. "
    "Leadership moves to nodes that reach both, so do not stop another node.",
    after=30,
)
DEGRADED = _add(
    "KvDegraded",
    WARNING,
    Layer.SYMPTOM,
    "Do not stop another node. Replicas catch up automatically once their nodes are up.",
    after=ROLLING_CHANGE_SECONDS,
)
NO_ROOM = _add(
    "KvNoRoom",
    WARNING,
    Layer.DEPENDENCY,
    "For the cluster to recover by itself, it needs more free memory or disk space: add a node, raise the limits or "
    "delete keys. Otherwise, as in a cache that is always full, replace a lost node with an equal one "
    "(`fastcore kv join`, then `fastcore kv remove`).",
    after=120,
)
TOO_FEW_NODES = _add(
    "KvTooFewNodes", WARNING, Layer.SERVICE, "Add nodes with `fastcore kv join`.", after=ROLLING_CHANGE_SECONDS
)
DRAIN_UNFINISHED = _add(
    "KvDrainUnfinished",
    WARNING,
    Layer.SERVICE,
    "Remove it with `fastcore kv remove` and stop it, or resume it.",
    after=ROLLING_CHANGE_SECONDS,
)
REBALANCING_STUCK = _add(
    "KvRebalancingStuck",
    WARNING,
    Layer.SYMPTOM,
    "`fastcore kv status` shows each move. Start the target nodes, or give them more disk space or memory.",
)
SETTINGS_DIFFER = _add(
    "KvSettingsDiffer",
    WARNING,
    Layer.PROCESS,
    "Finish the rolling change, or correct that node's settings and restart it.",
    after=ROLLING_CHANGE_SECONDS,
)
FOREIGN_NODE = _add(
    "KvForeignNode",
    WARNING,
    Layer.PROCESS,
    "Stop the node that has the wrong data directory, move that directory away, and start the node again.",
    after=30,
)
CLOCK_SKEW = _add(
    "KvClockSkew",
    WARNING,
    Layer.DEPENDENCY,
    "Correct its clock, for example with NTP; no restart is needed. Expiry and leaderless keys depend on it.",
    after=120,
)
NODE_OVERLOADED = _add(
    "KvNodeOverloaded",
    WARNING,
    Layer.SERVICE,
    "Its disk is too slow, or shared with other processes: see log_sync_seconds.",
    after=120,
)
FREQUENT_LEADER_CHANGES = _add(
    "KvFrequentLeaderChanges",
    WARNING,
    Layer.SYMPTOM,
    "The log has each election. Look for restarts, packet loss and slow disks.",
    after=ROLLING_CHANGE_SECONDS,
)
