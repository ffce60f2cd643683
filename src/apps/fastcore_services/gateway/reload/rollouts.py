"""Stores new versions of the configuration, and waits until all gateways serve them.

The methods raise RefusedError, InvalidSettingsError, StoreUnavailableError, or OSError if the helper process fails.
"""

import contextlib
import functools
import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import gevent

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.config.stored import Upload
from fastcore_services.gateway.data.plane import DataPlane
from fastcore_services.gateway.fleet.reports import GENERAL_RULES, describe_missing_plans, find_lockout
from fastcore_services.gateway.reload.compiled import Compiled
from fastcore_services.gateway.reload.exposure_audit import report_exposures
from fastcore_services.gateway.reload.reloader import Reloader
from fastcore_services.gateway.store import changes, consumers, versions
from fastcore_services.gateway.store.changes import RefusedError
from fastcore_services.gateway.store.database import Session
from fastcore_services.gateway.store.instances import Instance
from fastcore_services.gateway.store.opening import sqlite_path
from fastcore_services.gateway.store.records import Version

WAIT_SECONDS = 10.0  # Longer than a gateway that has been killed takes to count as silent.
POLL_SECONDS = 0.02


class Order(NamedTuple):
    """How to make a change.

    Attributes:
        author: The client's address, for the list of versions.
        expected: Make the change only if this version is current.
        dry_run: Only check the change and show its difference.
    """

    author: str
    expected: int | None = None
    dry_run: bool = False


class Rollouts:
    """One worker's access to the versions."""

    def __init__(self, reloader: Reloader, plane: DataPlane):
        self.reloader = reloader
        self._plane = plane
        self._fleet = plane.fleet

    # --- Reading ---

    def describe(self, number: int | None) -> tuple[dict[str, Any], Compiled]:
        """Return each setting's value and source with secrets masked, by default those that this worker serves."""
        compiled = self._current() if number is None else self._compile(number)
        return self.reloader.compiler.describe(compiled), compiled

    def compare(self, before: int | None, after: int | None) -> dict[str, Any]:
        """Return the difference between two versions, by default between the last two."""
        if after is None:
            after = self._latest().number
        if before is None:
            before = max(after - 1, 0)
        comparison = self.reloader.compiler.compare(self._compile(before), self._compile(after))
        return {"from": before, "to": after, "diff": comparison.diff}

    def history(self) -> list[versions.Summary]:
        return versions.summaries(self._fleet.database) if self._fleet.database.exists() else []

    def gateways(self) -> dict[str, Any]:
        """Return the current version, and each gateway that uses the store with what it serves."""
        number = self._latest().number
        return {"version": number, "gateways": [_describe(each, number) for each in self._fleet.instances()]}

    # --- Changing ---

    def upload_of(self, text: str) -> Upload:
        """Return the upload for a config file without a name. It includes files as the gateway's own would."""
        return Upload(str(Path(self.reloader.file or ".").parent / "<request>"), text, {})

    def apply(self, upload: Upload, order: Order) -> dict[str, Any]:
        """Store the settings of a config file as the next version."""
        with self._checking():
            compiled, document = self.reloader.compiler.check_upload(self.reloader.own, upload)
            self._verify_omissions(upload, document)
            verify_document = functools.partial(_require_stored_keys, upload, document)
            return self._roll_out(compiled, document, f"apply {Path(upload.name).name}", order, verify_document)

    def roll_back(self, number: int | None, order: Order) -> dict[str, Any]:
        """Store an earlier version, by default the previous one, as the next. Version 0 is each gateway's own file."""
        with self._checking():
            if number is None:
                latest = self._latest().number
                if latest == 0:
                    raise RefusedError(409, "the store has no version yet, so there is nothing to roll back")
                number = latest - 1
                order = order._replace(expected=latest if order.expected is None else order.expected)
            compiled = self._compile(number)
            return self._roll_out(compiled, compiled.version.document, f"rollback to {number}", order)

    @contextlib.contextmanager
    def _checking(self) -> Iterator[None]:
        # A configuration can read files and load code, so not every local user may change it.
        if self._plane.settings.control_token is None:
            raise RefusedError(
                403,
                "changing the configuration through the API requires a token; set control_token in the config file or "
                "FASTCORE_GATEWAY_CONTROL_TOKEN, or edit the config file instead",
            )
        try:
            yield
        except InvalidSettingsError:
            self.reloader.rejected.inc()
            raise

    def _verify_omissions(self, upload: Upload, document: str) -> None:
        """Raise InvalidSettingsError if a file would remove rules for all routes merely by not mentioning them."""
        latest = self._latest()
        for key in self._baseline(latest).report.general_rules:
            _require_key(upload, document, key)
        for instance in self._gateways_with_own_files(latest):
            for key in instance.report.general_rules:
                _require_key(upload, document, key, f"the gateway {instance.name}")
        # This gateway may be unable to compile the latest version, so its document counts too.
        _require_stored_keys(upload, document, latest)

    def _gateways_with_own_files(self, latest: Version) -> list[Instance]:
        """Return the gateways that serve their own config files, which may differ."""
        if latest.document is not None:
            return []
        return [instance for instance in self._fleet.instances() if instance.report.version == latest.number]

    def _roll_out(
        self,
        compiled: Compiled,
        document: str | None,
        source: str,
        order: Order,
        verify_document: Callable[[Version], None] = lambda latest: None,
    ) -> dict[str, Any]:
        """Store `document`, from which this gateway has made `compiled`, and return the reply of the control plane.

        `verify_document` is called with the version that is replaced, while no other change can come between.
        """
        self.reloader.verify(compiled)
        base = self._latest()
        current = self._baseline(base)
        comparison = self.reloader.compiler.compare(current, compiled)
        reply: dict[str, Any] = {
            "changed": document != base.document,
            "diff": comparison.diff,
            "warnings": [
                *compiled.warnings,
                *(f"reachable without credentials: {each}" for each in comparison.exposures),
            ],
        }
        reply["warnings"] += _warn_about_removed_plans(current, compiled)
        reply["warnings"] += self._warn_about_other_files(base, current)
        reply["warnings"] += self._warn_about_relative_store()
        if order.dry_run:
            if self._fleet.database.exists():
                self._verify(self._fleet.database, current, compiled, base, order)
            return {"version": base.number, **reply}
        with self._fleet.change() as session:
            changes.lock(session)
            version = versions.latest(session)
            self._verify(session, current, compiled, version, order)
            verify_document(version)
            reply["changed"] = document != version.document
            if reply["changed"]:
                version = Version(version.number + 1, document)
                versions.add(session, version, compiled.general_settings().plans, order.author, source)
        report_exposures(f"version {version.number}", comparison.exposures)
        return {"version": version.number, **self._await_gateways(version.number), **reply}

    def _warn_about_other_files(self, latest: Version, current: Compiled) -> list[str]:
        return [
            f"the gateway {instance.name} has another config file, so the difference does not show what it would lose"
            for instance in self._gateways_with_own_files(latest)
            if instance.report.hash != current.hash
        ]

    def _warn_about_relative_store(self) -> list[str]:
        path = sqlite_path(self._plane.settings.store)
        if path is None or path.is_absolute():
            return []
        warning = (
            f"versions are stored in {path.absolute()}, which only a gateway with the same working directory finds; "
            "any other serves its own config file, so set `store` to an absolute path on a disk that lasts"
        )
        return [warning]

    def _verify(self, session: Session, old: Compiled, new: Compiled, latest: Version, order: Order) -> None:
        """Raise an error if another change has come first, or if `new` would lock out consumers."""
        if order.expected not in (None, latest.number):
            raise RefusedError(412, f"the change is based on version {order.expected}, but {latest.number} is current")
        consumers_by_plan = consumers.count_by_plan(session)
        if reason := find_lockout(old.report, new.report, consumers_by_plan):
            raise InvalidSettingsError(reason)
        # Another gateway may have plans that this one lacks.
        if missing := describe_missing_plans(new.report.plans, consumers_by_plan):
            raise InvalidSettingsError(f"plans: the configuration lacks {missing}")

    def _await_gateways(self, number: int) -> dict[str, Any]:
        """Wait until no gateway is still applying version `number`, and return their states."""
        deadline = time.monotonic() + WAIT_SECONDS
        self._fleet.catch_up(with_report=True)
        while True:
            try:
                gateways = [_describe(each, number) for each in self._fleet.instances()]
            except StoreUnavailableError as error:
                return {"active": False, "gateways": [], "detail": f"the version is stored, but then: {error}"}
            states = {gateway["state"] for gateway in gateways}
            if "pending" not in states or time.monotonic() >= deadline:
                return {"active": states <= {"current", "silent"}, "gateways": gateways}
            gevent.sleep(POLL_SECONDS)

    def _current(self) -> Compiled:
        return self.reloader.active or self.reloader.own

    def _baseline(self, latest: Version) -> Compiled:
        """Return the current version as this gateway compiles it, or what it serves instead if it cannot."""
        if self._current().version != latest:
            with contextlib.suppress(InvalidSettingsError):
                return self.reloader.overlay(self.reloader.own, latest)
        return self._current()

    def _latest(self) -> Version:
        return versions.latest(self._fleet.database) if self._fleet.database.exists() else Version()

    def _compile(self, number: int) -> Compiled:
        if number and not self._fleet.database.exists():
            raise RefusedError(404, f"there is no version {number}")
        version = versions.find(self._fleet.database, number)
        if version == self._current().version:
            return self._current()
        own = self.reloader.own
        return own.with_version(version) if version.document is None else self.reloader.compiler.overlay(own, version)


def _warn_about_removed_plans(old: Compiled, new: Compiled) -> list[str]:
    """Warn instead of refusing, because the gateway cannot know which plans the issued tokens name."""
    providers = new.general_settings().auth.providers.values()
    if not new.report.plans or not any(provider.claim_with_plan for provider in providers):
        return []
    removed = [plan for plan in old.report.plans if plan not in new.report.plans]
    return [f"tokens that name the removed plan {plan!r} will receive 403" for plan in removed]


def _require_stored_keys(upload: Upload, document: str, latest: Version) -> None:
    stored = json.loads(latest.document or "{}")
    for key in GENERAL_RULES:
        if stored.get(key):
            _require_key(upload, document, key)


def _require_key(upload: Upload, document: str, key: str, owner: str = "the current configuration") -> None:
    if key not in json.loads(document):
        raise InvalidSettingsError(
            f"{upload.name}: {key}: {owner} has this setting, and a version replaces all "
            f"stored settings; copy it into this file, or write `{key}: {GENERAL_RULES[key]}` to remove it"
        )


def _describe(instance: Instance, number: int) -> dict[str, Any]:
    """Return a gateway's report, and its state with regard to version `number`."""
    report = instance.report
    if instance.is_silent:
        state = "silent"
    elif report.failed_version is not None and report.failed_version >= number:
        state = "failed"
    elif report.version is not None and report.version >= number:
        state = "current"
    else:
        state = "pending"
    return {
        "name": instance.name,
        "state": state,
        "version": report.version,
        "hash": report.hash,
        "error": report.error,
        "silent_seconds": round(max(instance.silent_seconds, 0), 1),
    }
