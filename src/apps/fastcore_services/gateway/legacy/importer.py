"""The two ways to import: by a command, and when a gateway starts."""

import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.legacy import progress
from fastcore_services.gateway.legacy.access import Outcome, copy_access, newest_records
from fastcore_services.gateway.legacy.quotas import QuotaFile, select_quotas
from fastcore_services.gateway.legacy.settings import OldSettings
from fastcore_services.gateway.legacy.state import CannotImportError, OldState, reading
from fastcore_services.gateway.legacy.usage import UsageImport
from fastcore_services.gateway.state_directory import state_directory
from fastcore_services.gateway.store import versions
from fastcore_services.gateway.store.database import TIMEOUT_SECONDS, Database

if TYPE_CHECKING:
    from fastcore_services.common.clients.redis import Client

log = logging.getLogger("fastcore.gateway")

START_REDIS_SECONDS = 1.0
# The source whose state says whether Redis had state of version 0.1 when it was last read.
REDIS = "redis"
FOUND = "found"
EMPTY = "empty"


def import_all(database: Database, old: OldSettings, new: Gateway) -> tuple[list[str], Outcome]:
    """Import everything that a gateway with the `old` settings has left, and return the sources and the outcome.

    Raises CannotImportError or StoreUnavailableError.
    """
    directory = state_directory()
    state = OldState()
    state.read_directory(directory)
    if old.auth.revocations:
        path = Path(old.auth.revocations)
        with reading(path):
            path.parent.stat()  # A missing file means that nothing is revoked, unless its volume is not mounted.
        state.read_revocations(path)
    quota_file = QuotaFile(directory / "quotas")
    quotas, skipped_quotas = select_quotas(old)
    with contextlib.ExitStack() as stack:
        client = None
        prefix = ""
        redis_state = ""
        if old.redis:
            client = stack.enter_context(_connect(old.redis, TIMEOUT_SECONDS))
            prefix = old.redis.prefix
            redis_state = _read_redis(state, client, prefix, TIMEOUT_SECONDS)
        if not state.sources and not old.redis:  # Running in the wrong directory must not create a store there.
            return [], Outcome(skipped=skipped_quotas)
        newest = newest_records(state.records)
        outcome = copy_access(database, state, newest, new)
        if redis_state:
            with database.writing() as session:
                progress.save(session, {REDIS: redis_state})
        records = (record for _, record in newest.values())
        outcome.counts["units of usage copied"] = UsageImport(database, quota_file, client, prefix).run(records, quotas)
    outcome.skipped += skipped_quotas
    if quota_file.exists:
        state.sources.append(str(directory / "quotas"))
    return state.sources, outcome


def import_at_start(database: Database, settings: Gateway) -> None:
    """Import the old consumers and revocations that a starting gateway finds in its state directory and in Redis.

    Usage is left to the command, because only the old settings tell how it was counted. Raises StoreUnavailableError,
    after which the gateway must not serve.
    """
    try:
        _import_at_start(database, settings)
    except CannotImportError as error:
        message = f"the consumers and revocations of version 0.1 must be imported first: {error}"
        raise StoreUnavailableError(message) from None


def _import_at_start(database: Database, settings: Gateway) -> None:
    state = OldState()
    in_thread(state.read_directory, state_directory())
    states = {}
    if redis_state := _read_redis_at_start(state, database, settings):
        states[REDIS] = redis_state
    # Comparing each record with the store would slow down every start.
    snapshot = f"snapshot {in_thread(state.digest)}"
    if (state.records or state.revocations) and not progress.find(database, [snapshot]):
        outcome = copy_access(database, state, in_thread(newest_records, state.records), settings)
        states[snapshot] = ""
        counts = ", ".join(f"{label}: {count}" for label, count in outcome.counts.items() if count)
        log.warning(
            "store: imported %s of version 0.1 (%s); `fastcore gateway import` also copies the usage of quotas",
            ", ".join(state.sources),
            counts or "nothing new",
        )
        for description in outcome.skipped:
            log.warning("store: did not import %s", description)
    if states:
        with database.writing() as session:
            progress.save(session, states)


def _read_redis_at_start(state: OldState, database: Database, settings: Gateway) -> str:
    """Add the contents of Redis to `state` if necessary. Return FOUND or EMPTY, or "" if it has not been read.

    Redis must have been read once for each store. If it had old state, later starts look again, because old gateways
    may have been running since, but they do not depend on it.
    """
    # With an auth provider, `redis` requires `store`.
    if settings.redis is None or settings.store is None:
        return ""
    if not settings.auth.providers and versions.latest(database).document is None:
        return ""
    known = progress.find(database, [REDIS]).get(REDIS)
    if known == EMPTY:
        return ""
    try:
        with _connect(settings.redis, START_REDIS_SECONDS) as client:
            return _read_redis(state, client, settings.redis.prefix, START_REDIS_SECONDS)
    except CannotImportError as error:
        if known is None:
            raise CannotImportError(f"{error}; only the first start with a new store needs Redis") from None
        log.warning("store: cannot look for changes that gateways of version 0.1 have made since the import: %s", error)
        return ""


def _read_redis(state: OldState, client: Client, prefix: str, seconds: float) -> str:
    sources_before = len(state.sources)
    state.read_redis(client, prefix, seconds)
    return FOUND if len(state.sources) > sources_before else EMPTY


@contextlib.contextmanager
def _connect(settings: RedisConnection, seconds: float) -> Iterator[Client]:
    # Imported lazily because the redis package is optional.
    from fastcore_services.common.clients.redis import Client, Deployment

    with contextlib.closing(Deployment(settings)) as deployment:
        yield Client(deployment, seconds)
