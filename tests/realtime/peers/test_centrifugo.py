"""Holds the same conversations with Centrifugo and with our server. Only the documented differences may appear."""

import contextlib
import fnmatch
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

from tests.realtime.support import backend_conversations, client_conversations
from tests.realtime.support.centrifugo import CentrifugoProcess, translate
from tests.realtime.support.centrifugo_differences import DIFFERENCES
from tests.realtime.support.conversation import Conversation, Steps
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.redis_server import RedisServer
from tests.support.tokens import SECRET

CONVERSATIONS = [*client_conversations.CONVERSATIONS, *backend_conversations.CONVERSATIONS]
ACTIONS = ("publish", "history", "presence")
SUBSCRIBE = {"allow_subscribe_for_client": True}
OPEN = SUBSCRIBE | {f"allow_{action}_for_client": True for action in ACTIONS}
STORED = {"history_size": 5, "history_ttl": "300s", "presence": True}
NAMESPACES: dict[str, dict[str, Any]] = {
    "chat": OPEN | STORED | {"force_recovery": True, "allow_user_limited_channels": True, "allow_tags_filter": True},
    "members": SUBSCRIBE
    | STORED
    | {f"allow_{action}_for_subscriber": True for action in ACTIONS}
    | {"allow_subscribe_for_anonymous": True, "allow_history_for_anonymous": True},
    "closed": {},
    "price": SUBSCRIBE | STORED | {"force_recovery": True, "force_recovery_mode": "cache"},
    "brief": {"history_size": 10_000, "history_ttl": "4s"},
    "digits": SUBSCRIBE | {"channel_regex": "[0-9]+"},
    "hooked": STORED | {"subscribe_proxy_enabled": True, "publish_proxy_enabled": True},
}


def configuration(backend: WebhookBackend) -> dict[str, Any]:
    def proxy(name: str) -> dict[str, Any]:
        options = {"timeout": "4s", "http_headers": ["Cookie"], "include_connection_meta": True}
        return {"endpoint": f"{backend.url}/{name}", **options}

    return {
        "client": {
            "allowed_origins": ["https://app.example"],
            "token": {"hmac_secret_key": SECRET.decode()},
            "channel_limit": 8,
            "proxy": {"connect": {"enabled": True, **proxy("connect")}},
        },
        "channel": {
            "proxy": {"subscribe": proxy("subscribe"), "publish": proxy("publish")},
            "without_namespace": OPEN,
            "namespaces": [{"name": name, **options} for name, options in NAMESPACES.items()],
        },
        "rpc": {"proxy": proxy("rpc"), "without_namespace": {"proxy_enabled": True}},
    }


class Servers(NamedTuple):
    centrifugo: CentrifugoProcess
    ours: RealtimeProcess
    backend: WebhookBackend


@pytest.fixture(scope="module", params=["memory", "redis"])
def servers(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    directory = tmp_path_factory.mktemp("servers")
    with contextlib.ExitStack() as stack:
        backend = stack.enter_context(contextlib.closing(WebhookBackend()))
        settings = configuration(backend)
        if request.param == "redis":
            redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
            settings["engine"] = {"type": "redis", "redis": {"address": redis.url}}
        centrifugo = CentrifugoProcess(directory, settings)
        stack.callback(centrifugo.kill)
        ours = RealtimeProcess(directory, translate(settings), environment=ENVIRONMENT)
        stack.callback(ours.stop)
        yield Servers(centrifugo, ours, backend)


def record(conversation: Callable[[Conversation], Steps], port: int, backend: WebhookBackend) -> dict[str, Any]:
    with contextlib.closing(Conversation(port, backend)) as talk:
        return {name: talk.normalize(outcome) for name, outcome in conversation(talk)}


def without_common_fields(theirs: Any, ours: Any) -> tuple[Any, Any]:
    """Return the two outcomes without the fields, at any depth, in which they agree."""
    if not (isinstance(theirs, dict) and isinstance(ours, dict)):
        return theirs, ours
    theirs = dict(theirs)
    ours = dict(ours)
    for name in theirs.keys() & ours.keys():
        if theirs[name] == ours[name]:
            del theirs[name], ours[name]
        else:
            theirs[name], ours[name] = without_common_fields(theirs[name], ours[name])
    return theirs, ours


@pytest.mark.parametrize("conversation", CONVERSATIONS)
def test_servers_differ_only_as_documented(servers: Servers, conversation: Callable[[Conversation], Steps]) -> None:
    theirs = record(conversation, servers.centrifugo.port, servers.backend)
    ours = record(conversation, servers.ours.port, servers.backend)
    found = {step: without_common_fields(theirs[step], ours[step]) for step in theirs if theirs[step] != ours[step]}
    documented = {}
    for difference in DIFFERENCES.get(conversation.__name__, []):
        steps = fnmatch.filter(theirs, difference.steps)
        assert steps, f"no step matches {difference.steps!r}"
        documented |= dict.fromkeys(steps, (difference.centrifugo, difference.ours))
    assert found == documented
