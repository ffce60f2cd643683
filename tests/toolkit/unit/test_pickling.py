"""Every public class of the toolkit either survives pickling and copying, or is a handle that raises TypeError."""

import copy
import dataclasses
import enum
import importlib
import inspect
import pickle
import pkgutil

import msgspec
import pytest

import fastcore
import fastcore_client
from fastcore import hashing, hooks, http, limiter, lsm, resp, tasks, websocket
from fastcore.cache import LRUCache, SharedCache, TTLCache
from fastcore.jobindex import JobIndex
from fastcore.metrics import Metrics
from fastcore.reactor import Protocol
from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList, SkipList
from fastcore.timers import TimerWheel
from fastcore_client.client import Client
from fastcore_client.handle import Handles

SKIPPED = ("fastcore_client.django", "fastcore.tasks.django")  # Importing these requires Django settings.
SKIPPED += ("fastcore_client.celery",)  # It follows Celery.
SKIPPED += ("fastcore.worker.",)  # Applications do not import these modules.

COPIERS = [copy.copy, copy.deepcopy] + [
    lambda value, protocol=protocol: pickle.loads(pickle.dumps(value, protocol))  # noqa: S301
    for protocol in (2, pickle.HIGHEST_PROTOCOL)
]
KEY = bytes(range(16))
REQUEST = b"PURGE http://a/b?c HTTP/1.1\r\nHost: a\r\nX: 1\r\nx: 2\r\nTransfer-Encoding: chunked\r\n\r\n"
RESPONSE = b"HTTP/1.0 404 Nope\r\nContent-Length: 0\r\n\r\n"

# Base classes, and helpers that exist only inside a running App, logger or server. They have no value of their own.
NO_VALUE = {
    "fastcore.http": "Message",
    "fastcore.websocket._websocket": "Message",
    "fastcore.lsm._lsm": "Reader Writer",
    "fastcore.metrics.statsd": "Flusher",
    "fastcore._compat.redis": "Parser",
    "fastcore.resp.redis": "Connection Packer",
    "fastcore_client.asgi": "RequestIdMiddleware",
    "fastcore_client.codecs": "Encoder Decoder",
    "fastcore_client.commands": "Commands Transport TransportAdapter",
    "fastcore_client.context": "Context",
    "fastcore_client.options": "OptionArgs",
    "fastcore_client.realtime.calls": "Call",
    "fastcore_client.realtime.job_streams": "JobStream",
    "fastcore_client.realtime.outbox": "Outbox",
    "fastcore_client.realtime.publishing": "PublishOptions",
    "fastcore_client.realtime.sender": "Sender",
    "fastcore_client.realtime.server_api": "ServerApi",
    "fastcore_client.realtime.streams": "Stream Writer",
    "fastcore_client.realtime.testing": "FakeServer",
    "fastcore_client.shared": "SharedTask",
    "fastcore_client.testing.eager": "EagerMode",
    "fastcore_client.testing.local_broker": "LocalBroker",
    "fastcore.worker._worker": "FastcoreWorker Service",
    "fastcore.worker.logger": "Logger",
}


def public_classes():
    found = {}
    packages = (fastcore, fastcore_client)
    for info in (
        each for package in packages for each in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
    ):
        if "._" in info.name or info.name.startswith(SKIPPED):
            continue
        module = importlib.import_module(info.name)
        for name, cls in vars(module).items():
            if isinstance(cls, type) and not name.startswith("_"):
                # A named tuple that Cython creates belongs to importlib unless it is given a module.
                defined_here = cls.__module__ in (info.name, "importlib._bootstrap")
                if name in getattr(module, "__all__", [name] if defined_here else []):
                    found.setdefault(cls, f"{info.name}.{name}")
    return found


def make_values():
    cache = TTLCache(5, 1000, getsizeof=len)
    cache["a"] = "bc"
    index = JobIndex(max_jobs=3)
    index.add_many(["z", 7, b"a"], "mail", 5, 100)
    index.pause("idle")
    index.set_weight("mail", 4)
    histogram = Metrics().histogram("latency_seconds")
    histogram.observe(0.25)
    deflate = websocket.Deflate(server_no_context_takeover=True, client_max_window_bits=10)
    upgrade = [(b"Host", b"a"), *websocket.client_headers(websocket.client_key(), protocols=["p"], deflate=deflate)]
    events = http.RequestParser().feed(REQUEST + b"1\r\nx\r\n0\r\nSum: 1\r\n\r\n")
    quota = limiter.Quota(5, 60, 2)
    results = limiter.RateLimits.parse("1/s; 5/hour").hit("key")
    return [
        *(quota, results, results[0]),
        *(cache, LRUCache(2), index, histogram.value, Protocol(), Handles()),
        hashing.Rendezvous({"a": 0.5, "b": 2}, key=KEY),
        SkipList({(2, "b"): [1], (1, "a"): None}),
        SkipList(key=float, max_bytes=1 << 20),
        *(*events, events[0].headers, http.ResponseParser().parse_head(RESPONSE)),
        *(
            hooks.Request(b"GET /a HTTP/1.1", b"x", user="u"),
            hooks.Response(RESPONSE, b""),
            hooks.DirectResponse(200, "x"),
        ),
        hooks.Headers([("A", "b")]),
        *(websocket.Text("é", last=False), websocket.Binary(b"x", first=False, frame_last=False)),
        *(websocket.Ping(b"a"), websocket.Pong(b"b"), websocket.Close(1001, "bye"), deflate),
        websocket.PreparedMessage("é"),
        websocket.server_handshake("GET", upgrade, protocols=["p"], deflate=deflate),
        *(resp.BigNumber(5), resp.SimpleString(b"OK"), resp.Verbatim(b"x", "mkd"), resp.PushNotification([1])),
        resp.WithAttributes(1, {b"a": 2}),
        tasks.BulkEnqueueError({"id": tasks.RejectedError.from_reply("FULL no space")}, 2),
        *(tasks.Retry("later", in_=3), tasks.Snooze(5), tasks.DelayList(delays=[1, 2])),
    ]


def make_handles(store):
    app = tasks.App()
    task = app.task(inspect.getdoc)
    region = Region(1 << 20)
    wheel = TimerWheel()
    return [
        *(limiter.RateLimiter(1), limiter.RateLimits.parse("1/s")),
        *(store, store.keyspace("other"), store.snapshot(), store.write_batch(), store.scan(), store.raw_iterator()),
        *(app, task, task.handle("id"), app.workflow("id"), task.job(1), tasks.Workflow([task.job(1)]), Client()),
        *(region, SharedSkipList(region, "list", 1 << 16, key=int), SharedCache(capacity=1 << 20)),
        *(wheel, wheel.set(1, None), Metrics().counter("hits"), http.RequestParser(), resp.Reader()),
    ]


def make_record(cls):
    """Create an enum member, or an exception or record whose required arguments are all placeholders."""
    if issubclass(cls, enum.Enum):
        return next(iter(cls))
    if issubclass(cls, BaseException) and isinstance(cls.__init__, type(object.__init__)):
        return cls("message")
    parameters = inspect.signature(cls).parameters.values()
    return cls(**{p.name: p.name for p in parameters if p.default is p.empty and p.kind is not p.VAR_POSITIONAL})


def observe(value):
    """Return the state that is visible through `value`'s public interface."""
    if isinstance(value, dict):
        return {key: observe(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value), [observe(item) for item in value]
    if not type(value).__module__.startswith("fastcore") or isinstance(value, enum.Enum):
        return value
    names = [name for name in dir(value) if not name.startswith("_") and name != "version"]
    state = {name: observe(found) for name in names if not callable(found := getattr(value, name, None))}
    for name in ("items", "fields", "buckets", "frame"):
        if callable(method := getattr(value, name, None)):
            state[name] = list(method())
    if isinstance(value, hashing.Rendezvous):
        state["owners"] = [value.lookup(str(key)) for key in range(100)]
    if isinstance(value, JobIndex):
        state = {name: (value.page(name), value.weight(name), value.paused(name)) for name in value.queues()}
    if isinstance(value, BaseException | int | bytes):
        state["text"] = str(value)
    return type(value), state


@pytest.fixture(scope="module")
def values():
    return make_values()


@pytest.fixture(scope="module")
def handles(tmp_path_factory):
    with lsm.Store(tmp_path_factory.mktemp("store")) as store:
        yield make_handles(store)


CLASSES = public_classes()


@pytest.mark.parametrize("cls", CLASSES, ids=CLASSES.values())
def test_public_class_survives_pickling_and_copying_or_raises_type_error(cls, values, handles):
    assert cls.__module__.startswith(("fastcore.", "fastcore_client."))
    assert copy.deepcopy(cls) is COPIERS[-1](cls) is cls
    samples = [value for value in values if type(value) is cls]
    if not samples and (
        issubclass(cls, tuple | BaseException | enum.Enum | msgspec.Struct) or dataclasses.is_dataclass(cls)
    ):
        samples = [make_record(cls)]
    for value in samples:
        for copier in COPIERS:
            assert observe(copier(value)) == observe(value)
    if samples or cls.__name__ in NO_VALUE.get(cls.__module__, "").split():
        return
    samples = [handle for handle in handles if type(handle) is cls]
    for handle in samples:
        for copier in COPIERS[1:]:
            with pytest.raises(
                TypeError, match=r"cannot pickle ('[\w.]*(fastcore|App|Client|Task)|or copy |a \w+, because)"
            ):
                copier(handle)
    if not samples:
        # CPython refuses to pickle an object with C fields unless its class says how.
        is_compiled = not hasattr(cls, "__weakref__") and not hasattr(cls, "__slots__")
        assert is_compiled and cls.__basicsize__ > object.__basicsize__, "add an instance to this module"
        assert cls.__reduce__ is object.__reduce__, "add an instance to make_values"


def top_level_task():
    pass


@pytest.mark.parametrize("copier", COPIERS)
def test_top_level_task_is_pickled_by_name(copier, monkeypatch):
    monkeypatch.setitem(globals(), "top_level_task", tasks.App().task(top_level_task))
    assert copier(top_level_task) is top_level_task


@pytest.mark.parametrize("copier", COPIERS[1:])
def test_skip_list_that_contains_itself_is_copied_with_its_key_type(copier):
    source = SkipList(key=float)
    source[1] = source
    other = copier(source)
    assert other[1] is other is not source
    assert other.key is float
