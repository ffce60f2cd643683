"""Fetches the problems of the instances that the `console` setting lists, and observes those that do not answer."""

import io
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from http import HTTPStatus

import gevent
import msgspec
from msgspec.structs import replace
from pydantic import SecretStr

from fastcore_services.common.clients.instance import InstanceConnector
from fastcore_services.common.config.console import Instance, instance_names
from fastcore_services.common.problems.checks import Check
from fastcore_services.common.problems.conditions import INSTANCE_DOWN, SERVICE_DOWN, Observation
from fastcore_services.common.problems.listing import Problem, Report
from fastcore_services.common.problems.wording import quote, sanitize

TIMEOUT_SECONDS = 3.0
STALE_SECONDS = 35.0
"""How long the last report of a silent instance counts. Its problems must not close because of one lost request."""
PROBLEMS_MAX = 100
SERVICES = {"gateway": "gateway", "tasks": "broker", "realtime": "real-time server", "kv": "key-value node"}
REASONS = {
    HTTPStatus.UNAUTHORIZED: "it rejects this instance's control_token",
    HTTPStatus.FORBIDDEN: "it denies access; give all instances the same control_token",
    HTTPStatus.NOT_FOUND: "it runs an older release, or the url is wrong",
    HTTPStatus.MISDIRECTED_REQUEST: "the url's host is missing from its control_hosts",
}


@dataclass(slots=True)
class _Member:
    instance: Instance
    connector: InstanceConnector
    report: Report | None = None
    reported_at: float = 0
    error: str = ""


class ListedInstances(Check):
    """The other instances of a console, which is hosted by an instance of `own_service`."""

    def __init__(self, own_service: str):
        self._own_service = own_service
        self._listed: Sequence[Instance] = ()
        self._members: dict[str, _Member] = {}

    def poll(self, listed: Sequence[Instance], token: SecretStr | None, now: float) -> None:
        """Ask all `listed` instances at once, which takes up to TIMEOUT_SECONDS."""
        if listed != self._listed:
            self._listed = listed
            named = zip(instance_names(listed), listed, strict=True)
            self._members = {name: self._member(name, instance) for name, instance in named}
        requests = [gevent.spawn(_refresh, member, token, now) for member in self._members.values()]
        gevent.joinall(requests, raise_error=True)

    def reports(self) -> dict[str, Report]:
        """Return the report of each instance that has answered recently, by its name."""
        return {name: member.report for name, member in self._members.items() if member.report}

    def observe(self) -> Iterator[Observation]:
        answering = {self._own_service}
        answering.update(member.instance.service for member in self._members.values() if not member.error)
        for name, member in self._members.items():
            if not member.error:
                continue
            service = member.instance.service
            summary = f"The {SERVICES[service]} {quote(name)} at {member.instance.url} does not answer: {member.error}."
            condition = INSTANCE_DOWN if service in answering else SERVICE_DOWN
            yield condition.observed(summary, name)

    def _member(self, name: str, instance: Instance) -> _Member:
        known = self._members.get(name)
        return known if known and known.instance == instance else _Member(instance, InstanceConnector(instance))


def _refresh(member: _Member, token: SecretStr | None, now: float) -> None:
    try:
        with gevent.Timeout(TIMEOUT_SECONDS, TimeoutError()):
            member.report = _fetch(member, token)
    except TimeoutError:
        member.error = f"no response came within {TIMEOUT_SECONDS:g} s"
    except (OSError, ValueError) as error:
        member.error = getattr(error, "strerror", None) or str(error)
    else:
        member.error = ""
        member.reported_at = now
    if now - member.reported_at > STALE_SECONDS:
        member.report = None


def _fetch(member: _Member, token: SecretStr | None) -> Report:
    """Return the instance's own problems. Raises OSError or ValueError."""
    headers = {"Host": member.connector.host_header}
    if token:
        headers["Authorization"] = f"Bearer {token.get_secret_value().encode().strip().decode('latin-1')}"
    with member.connector.connect(TIMEOUT_SECONDS) as connection:
        response = connection.request("GET", "/problems?own=true", headers.items())
        if response.status != HTTPStatus.OK:
            raise ValueError(REASONS.get(response.status, f"it responds with status {response.status}"))  # type: ignore[call-overload]
        body = io.BufferedReader(connection).read()
    try:
        report = msgspec.json.decode(body, type=Report)
    except msgspec.DecodeError, RecursionError:
        raise ValueError("its response is not a list of problems; check the url") from None
    if report.service != member.instance.service:
        raise ValueError("the url belongs to another service")
    return replace(report, problems=[_sanitized(problem) for problem in report.problems[:PROBLEMS_MAX]])


def _sanitized(problem: Problem) -> Problem:
    """Bound the texts of another instance, which end up in shared memory, on terminals and in the webhook."""
    texts = {field: sanitize(getattr(problem, field)) for field in ("name", "subject", "summary", "advice", "runbook")}
    return replace(problem, instances=[], **texts)
