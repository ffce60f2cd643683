"""The conditions that the real-time server watches for. Each has an entry in the runbook."""

from fastcore_services.common.problems.conditions import CRITICAL, WARNING, ConditionTable, Layer

CONDITIONS = ConditionTable("realtime")
_add = CONDITIONS.add

BACKBONE_DOWN = _add(
    "RealtimeBackboneDown",
    CRITICAL,
    Layer.SERVICE,
    "Restore Redis, or correct `redis` and send HUP. Do not restart the server: its clients catch up by themselves.",
    after=15,
)
BACKBONE_DEGRADED = _add(
    "RealtimeBackboneDegraded",
    CRITICAL,
    Layer.SERVICE,
    "Restore the Redis servers that are unreachable, or allow the channels in their ACL.",
    after=40,
)
KEYS_UNAVAILABLE = _add(
    "RealtimeKeysUnavailable",
    CRITICAL,
    Layer.DEPENDENCY,
    "Restore the server of the key set, or correct its URL and send HUP.",
    after=30,
)
DOCUMENT_SYNC_FAILED = _add(
    "RealtimeDocumentSyncFailed",
    CRITICAL,
    Layer.DEPENDENCY,
    "Repair the disk of `collab.directory`, and restart the server.",
    is_local=True,
)
BACKEND_CALLS_FAILING = _add(
    "RealtimeBackendCallsFailing",
    CRITICAL,
    Layer.SYMPTOM,
    "The log has the cause. Repair the application, or make it faster.",
    after=10,
)
INTERNAL_ERRORS = _add(
    "RealtimeInternalErrors",
    CRITICAL,
    Layer.SYMPTOM,
    "The log has the cause. Usually a webhook or Redis times out, or a table in `memory` is full.",
    after=20,
)
CONNECTIONS_REJECTED = _add(
    "RealtimeConnectionsRejected", CRITICAL, Layer.SYMPTOM, "Raise `limits.connections`, or add workers.", after=20
)
HIGH_DELIVERY_LATENCY = _add(
    "RealtimeHighDeliveryLatency",
    WARNING,
    Layer.SYMPTOM,
    "Add workers or machines, or set `batch` in the busy namespaces.",
    after=20,
)
WORKER_OVERRUN = _add(
    "RealtimeWorkerOverrun",
    WARNING,
    Layer.SYMPTOM,
    "Raise `memory.ring` and restart, or give the workers more CPU time.",
    is_local=True,
)
HISTORY_FULL = _add(
    "RealtimeHistoryFull",
    WARNING,
    Layer.DEPENDENCY,
    "Raise `memory.history` and restart, or lower `history_size` in the busy namespaces.",
    after=20,
    is_local=True,
)
RECOVERY_FAILURES = _add(
    "RealtimeRecoveryFailures",
    WARNING,
    Layer.SYMPTOM,
    "Raise `history_size` and `history_ttl` in the affected namespaces, or raise `memory.history`.",
    after=600,
)
SLOW_CLIENTS = _add(
    "RealtimeSlowClients",
    WARNING,
    Layer.SYMPTOM,
    "Publish less, set `compress`, or use `slow: latest` where only the newest value matters.",
    after=120,
)
