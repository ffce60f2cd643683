"""The conditions that the gateway watches for. Each has an entry in the runbook."""

from fastcore_services.common.problems.conditions import CRITICAL, WARNING, ConditionTable, Layer

CONDITIONS = ConditionTable("gateway")
_add = CONDITIONS.add

# --- The processes of `fastcore up` ---

DATA_DIRECTORY_MISSING = _add(
    "DataDirectoryMissing",
    CRITICAL,
    Layer.DEPENDENCY,
    "Do not restart yet. Move the directory back, or copy the data out of the running services.",
    is_local=True,
)
PROCESS_DOWN = _add(
    "ProcessDown",
    CRITICAL,
    Layer.PROCESS,
    "The output of `fastcore up` has the cause, just before the exit. The process is restarted automatically.",
    after=5,
    is_local=True,
)
PROCESS_FROZEN = _add(
    "ProcessFrozen",
    CRITICAL,
    Layer.PROCESS,
    "It is replaced if it stays so. Look for a call without a timeout, or for blocking code in an async view.",
    after=5,
    is_local=True,
)
PROCESS_EXPOSED = _add(
    "ProcessExposed",
    WARNING,
    Layer.PROCESS,
    "Remove that address, or change it to 127.0.0.1. If it is meant to be public, add this to `problems.ignore`.",
    is_local=True,
)

# --- Upstreams and routes ---

UPSTREAM_DOWN = _add(
    "GatewayUpstreamDown",
    CRITICAL,
    Layer.SERVICE,
    "Check that the application is running and is not stuck, and read its log.",
    after=10,
)
ENDPOINT_DOWN = _add(
    "GatewayEndpointDown",
    WARNING,
    Layer.SERVICE,
    "Repair the target, or remove it from `targets`. The other targets take its requests.",
    after=40,
)
ERRORS = _add(
    "GatewayErrors",
    CRITICAL,
    Layer.SYMPTOM,
    "Open the failed requests in the console, and repair or roll back the application.",
    after=10,
)
GRPC_ERRORS = _add("GatewayGrpcErrors", CRITICAL, Layer.SYMPTOM, "Open the failed requests in the console.", after=10)
SLOW = _add(
    "GatewaySlow",
    WARNING,
    Layer.SYMPTOM,
    "Open the slow requests in the console. If the route is meant to be slow, list it in `problems.ignore`.",
    after=10,
)
HOOKS_FAILING = _add(
    "GatewayHooksFailing", WARNING, Layer.PROCESS, "The log has each failure. Correct the hook, and send HUP."
)

# --- The configuration and the store ---

STORE_UNAVAILABLE = _add(
    "GatewayStoreUnavailable",
    CRITICAL,
    Layer.DEPENDENCY,
    "Check the disk and the permissions of the store's directory. Do not restart the gateway.",
    after=10,
    is_local=True,
)
OUT_OF_STEP = _add(
    "GatewayOutOfStep",
    CRITICAL,
    Layer.PROCESS,
    "`fastcore gateway status` shows what each gateway serves. Supply what this one lacks, or roll back.",
    after=10,
    is_local=True,
)
CONFIGS_DIFFER = _add(
    "GatewayConfigsDiffer",
    CRITICAL,
    Layer.PROCESS,
    "Give all of them one configuration with `fastcore gateway apply`, or finish replacing their files.",
    after=40,
)
REDIS_UNAVAILABLE = _add(
    "GatewayRedisUnavailable",
    CRITICAL,
    Layer.SERVICE,
    "The log has the error. Test the server with `redis-cli ping`, or with `fastcore kv status`.",
    after=25,
)

# --- Certificates ---

CERTIFICATE_EXPIRED = _add(
    "GatewayCertificateExpired", CRITICAL, Layer.DEPENDENCY, "Replace the file. No restart is needed."
)
CERTIFICATE_EXPIRING = _add(
    "GatewayCertificateExpiring",
    WARNING,
    Layer.DEPENDENCY,
    "Replace the file, and check the job that should renew it. No restart is needed.",
)
CERTIFICATE_UNREADABLE = _add(
    "GatewayCertificateUnreadable",
    WARNING,
    Layer.DEPENDENCY,
    "The log names the file. Install a matching certificate and key that the gateway's user can read.",
    after=20,
    is_local=True,
)
ACME_FAILING = _add(
    "GatewayAcmeFailing",
    WARNING,
    Layer.DEPENDENCY,
    "The log has the CA's error. Check the domain's DNS record, and that port 80 is reachable.",
    after=300,
)

# --- Limits ---

OUT_OF_FILE_DESCRIPTORS = _add(
    "GatewayOutOfFileDescriptors",
    CRITICAL,
    Layer.DEPENDENCY,
    "Raise the limit on open files and restart, or lower `limits.connections`.",
    after=10,
    is_local=True,
)
METER_FULL = _add(
    "GatewayMeterFull", CRITICAL, Layer.DEPENDENCY, "Raise `rate_limit_keys`, and restart.", is_local=True
)
METER_NEARLY_FULL = _add(
    "GatewayMeterNearlyFull", WARNING, Layer.DEPENDENCY, "Raise `rate_limit_keys`, and restart.", is_local=True
)
LIMIT_TABLE_FULL = _add(
    "GatewayLimitTableFull",
    WARNING,
    Layer.DEPENDENCY,
    "Raise `rate_limit_keys` and restart, or limit by a key that clients cannot choose.",
    is_local=True,
)
METRICS_NEARLY_FULL = _add(
    "GatewayMetricsNearlyFull",
    WARNING,
    Layer.DEPENDENCY,
    "Raise `metric_series`, and restart. Further routes are checked only as a group.",
    after=300,
    is_local=True,
)
ACCESS_LOG_LINES_LOST = _add(
    "GatewayAccessLogLinesLost",
    WARNING,
    Layer.SYMPTOM,
    "Free disk space, use a faster disk or collector, or lower `access_log.sample`.",
    is_local=True,
)
SPANS_LOST = _add(
    "GatewaySpansLost",
    WARNING,
    Layer.SYMPTOM,
    "Restore or scale the collector, or lower `tracing.sample`.",
    after=60,
)
HTTP2_FLOODS = _add(
    "GatewayHttp2Floods",
    WARNING,
    Layer.SYMPTOM,
    "Find the address with `ss -tn`, and block it with `ip_filter` or a firewall.",
    after=60,
)
