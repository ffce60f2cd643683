"""A base configuration of the gateway, and a different, valid value for every setting in its schema.

To cover a new setting, add `name=value` to the `changes` call of its section, or add a call for a new section. Strings
may contain the placeholders of `test_reload_every_setting.Instance`, such as `$dir` and `$target`.
"""

import copy
from dataclasses import dataclass
from typing import Any

CERTIFICATE = {"file": "$dir/a.pem", "key": "$dir/a.key"}
OTHER_CERTIFICATE = {"file": "$dir/b.pem", "key": "$dir/b.key"}
TOKEN_KEY = {"alg": "HS256", "key": "$${file:$dir/secret}"}
JWT = {"issuer": ["a"], "audience": ["a"], "keys": [TOKEN_KEY]}
JWKS = {"keys": [{"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}
API_KEY = {"sha256": "0" * 64, "subject": "ann"}
CIPHERS = "ECDHE-ECDSA-AES128-GCM-SHA256"

BASE: dict[str, Any] = {
    "listen": ["$listen"],
    "control": "$control",
    "control_token": "first-token",
    "workers": 1,
    "hooks": {"directory": "$hooks"},
    "redis": {"url": "redis://$closed"},
    "store": "$own/gateway.db",
    "rate_limits": {"wide": {"rate": 1_000_000}},
    "auth": {"providers": {"keys": {"api_keys": {"header": "X-Key", "keys": [API_KEY]}}}},
    "upstreams": {"main": {"targets": ["$target"]}, "other": {"targets": ["$other_target"]}},
    "routes": [{"path": "/probe", "upstream": "main"}, {"path": "/", "priority": -1, "respond": "fallback"}],
}


class Also:
    """A value that is valid only together with other keys of its section. A key with the value None is removed."""

    def __init__(self, value: Any, **others: Any):
        self.value = value
        self.others = others


@dataclass(frozen=True)
class Change:
    """One setting's test value. `section` is the dotted path of its mapping, and `context` is merged into BASE first."""

    section: str
    key: str
    value: Any
    context: dict[str, Any]

    @property
    def path(self) -> str:
        return f"{self.section}.{self.key}".lstrip(".")

    def settings(self) -> dict[str, Any]:
        """Return BASE with this change."""
        settings = copy.deepcopy(BASE)
        value = self.value if isinstance(self.value, Also) else Also(self.value)
        own = {f"{self.section}.{key}": each for key, each in {self.key: value.value, **value.others}.items()}
        for path, each in {**self.context, **own}.items():
            *parents, last = path.lstrip(".").split(".")
            node: Any = settings
            for part in parents:
                node = node[int(part)] if isinstance(node, list) else node.setdefault(part, {})
            if each is None:
                node.pop(last, None)
            else:
                node[last] = copy.deepcopy(each)
        return settings


CHANGES: list[Change] = []


def changes(section: str, context: dict[str, Any] | None = None, /, **values: Any) -> None:
    """Add test values for the settings of `section`. `context` maps dotted paths to values that all of them need."""
    CHANGES.extend(Change(section, key, value, context or {}) for key, value in values.items())


changes(
    "",
    listen=["$listen", "$spare"],
    control="$spare_control",
    control_token="second-token",
    control_token_alternate="alternate-token",
    metrics_token="scraper-token",
    consumers_token="sign-up-token",
    store="$own/other.db",
    watch_files=False,
    control_hosts=["admin.test"],
    workers=2,
    user="root",
    group=Also("root", user="root"),
    audit_log="$own/audit.log",
    log_level="debug",
    log_format="console",
    pid_file="$own/pid",
    server_name="renamed",
    trusted_proxies=["127.0.0.0/8"],
    defaults={"rate_limits": ["wide"]},
    rate_limit_keys=200_000,
    metric_series=8192,
    http2=False,
    forwarded=True,
)
changes("problems", webhook="http://$closed/hook", ignore=["GatewaySlow"])
CONSOLE = {"console": [{"service": "kv", "url": "https://$closed"}]}
changes("", console=CONSOLE["console"])
changes("console.0", CONSOLE, service="tasks", url="http://$closed", name="cache", ca_file="$dir/b.pem")
TLS = {"tls": {"listen": ["$spare"], "certificates": [CERTIFICATE]}}
TLS_VALUES: dict[str, Any] = {
    "certificate": Also("$dir/b.pem", key="$dir/b.key"),
    "key": Also("$dir/a-copy.key", certificate="$dir/a.pem"),
    "ca_file": "$dir/ca.pem",
    "minimum_version": "1.3",
}
changes(
    "tls",
    TLS,
    listen=["$spare"],
    certificates=[OTHER_CERTIFICATE],
    session_tickets=False,
    ciphers=CIPHERS,
    client_certificates=Also("optional", ca_file="$dir/ca.pem"),
    **TLS_VALUES,
)
changes("control_tls", {"control_tls": {"certificate": CERTIFICATE["file"], "key": CERTIFICATE["key"]}}, **TLS_VALUES)
ACME = {"domains": ["c.test"], "agree_to_terms": True, "storage": "$own/acme", "directory_url": "https://$closed/"}
changes(
    "tls.acme",
    {**TLS, "tls.acme": ACME},
    domains=["d.test"],
    email="x@a.test",
    agree_to_terms=True,
    storage="$own/other-acme",
    directory_url="https://$closed/other",
    ca_file="$dir/ca.pem",
)
LISTENERS = {"listen": ["$listen", {"address": "$spare", "name": "inner"}], "trusted_proxies": ["127.0.0.1"]}
changes("listen.1", LISTENERS, address="$spare", name="other", proxy_protocol=True, behind_tls=True)
changes("routes.0", LISTENERS, scheme="https", listeners=["inner"])
changes("https_redirect", {"https_redirect.port": 443}, port=8443, status=301)
changes("tls.certificates.0", TLS, file=Also("$dir/b.pem", key="$dir/b.key"), key="$dir/a-copy.key")
changes("access_log", {"access_log.path": "$own/access.log"}, path="$own/access.log", sample=0.5, subject=True)
changes(
    "timeouts",
    header="20s",
    idle="20s",
    body="20s",
    write="20s",
    connect="20s",
    upstream_idle="10s",
    drain="20s",
)
changes(
    "limits",
    header_bytes="16KB",
    connections=1000,
)
changes(
    "rate_limits.wide",
    {"routes.0.rate_limits": ["wide"], "rate_limits.wide.by": ["ip"]},
    rate=2_000_000,
    period="2s",
    burst=500_000,
    concurrent=Also(1000, rate=None),
    by=["header:X-Probe"],
    ipv6_prefix=48,
    dry_run=True,
    send_headers="always",
    on_table_full="refuse",
    shared=True,
    on_redis_error=Also("admit", shared=True),
)
changes(
    "redis",
    url="redis://$closed/1",
    ca_file=Also("$dir/ca.pem", url="rediss://$closed"),
    certificate=Also("$dir/a.pem", key="$dir/a.key", url="rediss://$closed"),
    key=Also("$dir/b.key", certificate="$dir/b.pem", url="rediss://$closed"),
    cluster=True,
    detect_rollbacks=False,
    timeout="1s",
    prefix="other:",
)
changes("ip_filter", allow=["127.0.0.0/8"], deny=["127.0.0.0/8"])
changes("routes.0", ip_filter={"allow": ["192.0.2.0/24"]})
changes("auth", memory="32MB")
PROTECTED = {"routes.0.auth": "keys"}
changes("auth.providers.keys", PROTECTED, forward=True)
changes("auth.providers.keys", {**PROTECTED, "plans.free": {}}, plan_claim="tier")
changes(
    "auth.providers.keys.api_keys",
    PROTECTED,
    header="X-Other-Key",
    query=Also("key", header=None),
    keys=[API_KEY | {"subject": "bob"}],
)
changes("auth.providers.keys.api_keys", {**PROTECTED, "plans.free": {}}, consumers=True)
changes("plans.free", {"rate_limits.own": {"rate": 1, "by": ["user"]}}, rate_limits=["own"])
changes("plans.free", quota=["500/day", "10000/month"])
changes("auth.providers.keys.api_keys.keys.0", PROTECTED, sha256="1" * 64, subject="eve", scopes=["read"])
TOKENS = {"auth.providers.tokens.jwt": JWT, "routes.0.auth": "tokens"}
changes("auth.providers.tokens", TOKENS, headers={"X-Mail": "mail"})
changes(
    "auth.providers.tokens.jwt",
    TOKENS,
    jwks_file=Also("$dir/jwks.json", keys=None),
    algorithms=Also(["EdDSA"], jwks_file="$dir/jwks.json", keys=None),
    leeway="1s",
    discovery=Also(True, issuer=["https://$closed"]),
    allow_http=Also(True, jwks_url="http://$closed/keys"),
    cookie="token",
    query="token",
    issuer=["b"],
    audience=["b"],
    type="at+jwt",
    required_claims={"team": "a"},
    allow_bound_tokens=True,
    subject="mail",
    scopes="scp",
)
changes(
    "auth.providers.tokens.jwt",
    {**TOKENS, "auth.providers.tokens.jwt.keys": None, "auth.providers.tokens.jwt.jwks_url": "https://$closed/keys"},
    jwks_url="https://$closed/other",
    jwks_ca_file="$dir/ca.pem",
    jwks_refresh="1h",
    jwks_timeout="1s",
)
changes(
    "auth.providers.tokens.jwt.keys.0",
    TOKENS,
    alg="HS384",
    key="$${file:$dir/other-secret}",
    encoding="base64url",
    kid="one",
)
changes(
    "auth.providers.server.introspection",
    {
        "auth.providers.server.introspection": {
            "url": "https://$closed/",
            "client_id": "a",
            "client_secret": "first",
        }
    },
    url="https://$closed/other",
    client_id="b",
    required_claims={"token_type": "Bearer"},
    allow_bound_tokens=True,
    allow_http=Also(True, url="http://$closed/"),
    cookie="token",
    query="token",
    client_secret="second",
    ca_file="$dir/ca.pem",
    timeout="1s",
    cache_ttl="1s",
    issuer=["a"],
    audience=["a"],
    subject="mail",
)
changes(
    "auth.providers.staff.basic",
    {"auth.providers.staff.basic.users": {}, "routes.0.auth": "staff"},
    file="$dir/htpasswd",
    users={"ann": "{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM="},
    realm="Staff",
)
changes(
    "auth.providers.sso.forward_auth",
    {"auth.providers.sso.forward_auth.url": "http://$other_target/", "routes.0.auth": "sso"},
    url="http://$closed/",
    response_headers=["X-Probe"],
    subject="X-User",
    login_url="/login",
    return_parameter=Also("next", login_url="/login"),
    ca_file=Also("$dir/ca.pem", url="https://$closed/"),
    timeout="20s",
)
changes(
    "auth.providers.peers.certificates",
    {**TLS, "tls.ca_file": "$dir/ca.pem"},
    subject="dns",
    allowed=["a.test"],
)
changes("redis.sentinel", {"redis.sentinel.master": "a"}, master="b", username=Also("u", password="p"), password="p")
changes("cache", memory="128MB", shared=True)
changes("tracing", service_name="other", sample=1.0, trust=False, export="http://$closed/v1/traces")
changes(
    "tracing",
    {"tracing.export": "http://$closed/v1/traces"},
    export_headers={"X-Key": "a"},
    export_interval="2s",
    export_timeout="1s",
)
changes("statsd", {"statsd.address": "$closed"}, address="$closed", prefix="other", interval="1s", format="dogstatsd")
changes("statsd", {"statsd.address": "$closed", "statsd.format": "dogstatsd"}, tags={"env": "test"})
changes(
    "defaults.security_headers",
    hsts="1d",
    hsts_subdomains=True,
)
changes(
    "defaults.compress",
    types=["text/"],
    min_bytes=1,
    gzip=1,
    br=1,
)
changes(
    "buffering",
    directory="$dir",
    total_memory_bytes="8MB",
    total_disk_bytes="1MB",
)
changes("routes.0.buffering", requests=False, responses=False)
changes("hooks", directory="$dir")

changes(
    "upstreams.main",
    balance="least_connections",
    hash_on=Also("path", balance="consistent_hash"),
    sticky_cookie="target",
    keepalive=0,
    max_connections=10,
    max_pending=Also(10, max_connections=10),
    resolve_interval="1m",
    connect_timeout="20s",
    http2=Also(True, targets=["$http2_target"]),
    failure_statuses=Also(["503"], breaker={}),
    slow_start="1s",
)
changes(
    "upstreams.main.targets.0", {"upstreams.main.targets": [{"address": "$target"}]}, address="$other_target", weight=2
)
SECURE = {
    "upstreams.main.targets": ["$tls_target"],
    "upstreams.main.tls": {"ca_file": "$dir/ca.pem", "server_name": "a.test"},
}
changes(
    "upstreams.main.tls",
    SECURE,
    server_name="b.test",
    ca_file="$dir/ca.pem",
    verify=Also(False, ca_file=None, server_name=None),
    certificate=CERTIFICATE,
    ciphers=CIPHERS,
)
changes("upstreams.main.retries", attempts=1, on=["timeout"])
changes(
    "upstreams.main.health_check",
    type="tcp",
    path="/health",
    port=Also(1, interval="1m"),
    host="a.test",
    statuses=["200"],
    interval="1m",
    timeout="4s",
    healthy=1,
    unhealthy=5,
)
changes(
    "upstreams.idle.grpc",
    {"upstreams.idle": {"targets": ["$closed"], "http2": True}},
    failure_statuses=["INTERNAL"],
)
changes(
    "upstreams.idle.health_check",
    {"upstreams.idle": {"targets": ["$closed"], "http2": True}},
    service=Also("a", type="grpc"),
)
changes("upstreams.main.outlier", failures=3, ejection="1m")
changes("upstreams.main.adaptive", maximum=100)
changes(
    "upstreams.main.breaker",
    failures=3,
    percent=50,
    open="1m",
)

changes(
    "routes.0",
    name="named",
    internal=True,
    error_pages={"4xx": "/"},
    intercept_errors=True,
    response_cookies={"*": {"Secure": True}},
    host=["b.test", "c.test"],
    path="/elsewhere",
    exact=Also("/probe", path=None),
    template=Also("/probe/{id}", path=None),
    regex=Also("/probe/[0-9]+", path=None),
    methods=["POST"],
    query={"a": "2"},
    priority=-2,
    upstream="other",
    response_json={"remove": "/headers"},
    security_headers=True,
    compress={"min_bytes": 1},
    rate_limits=["wide"],
    cost="header:X-Tokens",
    importance="low",
    access_log=False,
    retries=False,
    retry_any_method=True,
    ignore_client_abort=True,
    response_headers={"set": {"X-Added": "yes"}},
)
changes("routes.0.headers.X-Probe", equals="no", regex="n.*", present=False)
SPLIT = {
    "routes.0.upstream": None,
    "routes.0.split": {"by": "header:X-Probe", "shares": [{"upstream": "main"}, {"upstream": "other", "weight": 0}]},
}
changes("routes.0.split", SPLIT, by="client_ip")
changes("routes.0.split.shares.0", SPLIT, weight=5)
changes("routes.0.split.shares.1", {**SPLIT, "upstreams.third.targets": ["$target"]}, upstream="third")
changes("routes.0.mirror", {"routes.0.mirror.upstream": "other"}, upstream="other", percent=50)
changes(
    "routes.0.request_json",
    {"routes.0.request_json.remove": "/b"},
    project=["/b"],
    remove=["/a"],
    rename={"/a": "c"},
    set={"/c": 3},
    max_bytes=4,
    other_types="pass",
)
changes(
    "routes.0.hooks",
    {"routes.0.hooks": {"on_request": "hook_functions:mark", "timeout": "20s"}},
    on_request="hook_functions:refuse",
    on_response="hook_functions:sign",
    timeout="30s",
    on_failure="pass",
    request_body="1KB",
    response_body=Also("1MB", on_response="hook_functions:sign"),
)
changes(
    "routes.0.redirect",
    {"routes.0.upstream": None, "routes.0.redirect.to": "/moved"},
    to="/there",
    status=308,
    query=False,
)
changes(
    "routes.0.respond",
    {"routes.0.upstream": None},
    status=202,
    body="text",
    file="$dir/jwks.json",
    content_type=Also("text/csv", body="a,b"),
)
changes(
    "routes.0.request_headers",
    set={"X-Probe": "set"},
    add={"X-Probe": "added"},
    default={"X-New": "a"},
    remove=["X-Probe"],
    rename={"X-Probe": "X-New"},
)
changes(
    "routes.0.request_query",
    set={"a": "set"},
    add={"a": "added"},
    default={"new": "a"},
    remove=["a"],
    rename={"a": "new"},
)
changes(
    "routes.0.cache",
    default_ttl="1m",
    override=Also(True, default_ttl={"404": "1m"}),  # A cached probe would differ between requests.
    session_cookies=["session"],
    heuristic_max="1h",
    stale_while_revalidate="1m",
    stale_if_error="1m",
    max_body="512KB",
    ignore_client=True,
    store_set_cookie=True,
    key_headers=["Accept"],
    ignore_cookies=True,
)
changes(
    "routes.0.cors",
    {"routes.0.cors.origins": ["https://a.test"]},
    origins=["https://b.test"],
    methods=["GET"],
    headers=["X-Probe"],
    expose=["X-Added"],
    credentials=True,
    max_age="1m",
)
changes(
    "routes.0.static",
    {"routes.0.upstream": None, "routes.0.static.directory": "$dir"},
    directory="$hooks",
    file=Also("$dir/jwks.json", directory=None),
    index=False,
    fallback="/jwks.json",
    try_files=["{path}", "{path}/jwks.json"],
    follow_symlinks=True,
    precompressed=True,
    cache_control="max-age=60",
    dotfiles=True,
    types={"json": "text/plain"},
)
changes("routes.0.rewrite", path="/rewritten", strip_prefix="/probe", add_prefix="/v2", host="b.test", location=False)
changes(
    "routes.0.rewrite.location.0",
    {"routes.0.rewrite.location": [{"from": "/a", "to": "/b"}]},
    **{"from": "/c", "to": "/d"},
)
changes("routes.0.timeouts", first_byte="20s", between_bytes="20s", total="20s")
changes("routes.0.cache", PROTECTED, per_user=True)
changes("routes.0.limits", body_bytes=4)
changes("routes.0.auth", {"routes.0.auth.providers": ["keys"]}, providers=["keys"], required=False, scopes=["read"])
changes("routes.0.auth", {"routes.0.auth.providers": ["keys"]}, claims={"sub": ["nobody"]})
