"""The task queue's uses of other libraries' internals explain it when the installed version lacks them."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from fastcore_client._compat import asgiref, django, gevent, sqlalchemy

BARE = SimpleNamespace()


@pytest.mark.parametrize(
    "use",
    [
        django.in_atomic_block,
        django.is_autocommit_off,
        django.has_only_test_blocks,
        django.enable_health_checks,
        django.close_if_obsolete,
        lambda connection: django.take_commit_hooks(connection, bool),
        lambda result: django.set_return_value(result, 1),
        lambda connection: sqlalchemy.after_commit(connection, print),
    ],
)
def test_object_without_the_internal_attribute_is_reported(use: Callable[[object], object]) -> None:
    with pytest.raises(ImportError, match=r"(Django|SQLAlchemy) \S+ is not supported: .* has no attribute"):
        use(BARE)


@pytest.mark.parametrize(
    ("name", "use"),
    [
        (
            "django.db.backends.base.base.BaseDatabaseWrapper.run_and_clear_commit_hooks",
            lambda: django.wrap_commit_hooks(nullcontext),
        ),
        ("django.db.transaction.Atomic", lambda: django.observe_blocks_in_tests(print)),
        ("asgiref.sync.AsyncToSync.executors", asgiref.sync_executor),
        ("asgiref.sync.SyncToAsync.threadlocal", lambda: asgiref.keeping_remembered_loop().__enter__()),
        ("sqlalchemy.util.concurrency.in_greenlet", sqlalchemy.coroutine_bridge),
        ("gevent._hub_local.set_hub", gevent.hub_resetter),
    ],
)
def test_library_without_the_internal_name_is_reported(
    monkeypatch: pytest.MonkeyPatch, name: str, use: Callable[[], object]
) -> None:
    monkeypatch.delattr(name)
    with pytest.raises(ImportError, match=rf"is not supported.*{name.rpartition('.')[2]}"):
        use()


def test_importing_the_sdk_imports_no_optional_library() -> None:
    program = "import sys, fastcore_client.testing; from fastcore_client import App; print(*sys.modules)"
    imported = set(subprocess.check_output([sys.executable, "-c", program], text=True).split())
    assert not imported & {"asgiref", "django", "grpc", "opentelemetry", "psycopg", "sentry_sdk", "sqlalchemy"}
