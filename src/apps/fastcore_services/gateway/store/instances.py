"""The register of the running gateways, each of which reports its configuration every few seconds."""

from typing import NamedTuple

import msgspec

from fastcore_services.gateway.store.database import Session

REPORT_SECONDS = 2.0
SILENT_SECONDS = 3 * REPORT_SECONDS
FORGET_SECONDS = 3600  # How long a gateway that was killed, or cannot reach the store, stays in the list.


class Report(msgspec.Struct, frozen=True):
    """The configuration that a worker or a whole gateway serves."""

    version: int | None = None
    """None until the gateway has learned which version is current. It serves no route until then."""
    hash: str = ""
    plans: tuple[str, ...] = ()
    accepts_keys: bool = False
    """Whether an auth provider accepts the consumers' keys."""
    has_route_for_keys: bool = False
    has_route_with_auth: bool = False
    general_rules: tuple[str, ...] = ()
    """The settings with rules for all routes that it has, such as `ip_filter`."""
    has_lost_store: bool = False
    """Whether it serves what it has loaded from a store that the database no longer contains."""
    failed_version: int | None = None
    """The current version, if it cannot be applied. `error` has the reason."""
    error: str = ""


class Instance(NamedTuple):
    id: str
    name: str
    silent_seconds: float
    report: Report

    @property
    def is_silent(self) -> bool:
        return self.silent_seconds > SILENT_SECONDS


def report(session: Session, instance_id: str, name: str, state: Report) -> None:
    session.run(
        f"INSERT INTO fastcore.gateway_instances VALUES (%s, %s, {session.now}, %s)"
        " ON CONFLICT (id) DO UPDATE SET name = excluded.name, seen = excluded.seen, report = excluded.report",
        instance_id,
        name,
        msgspec.json.encode(state).decode(),
    )


def remove(session: Session, instance_id: str) -> None:
    session.run("DELETE FROM fastcore.gateway_instances WHERE id = %s", instance_id)


def list_all(session: Session) -> list[Instance]:
    """Return the gateways by name, except the silent ones that another with the same name has replaced."""
    rows = session.run(f"SELECT id, name, {session.now} - seen, report FROM fastcore.gateway_instances ORDER BY seen")
    found = [Instance(key, name, age, msgspec.json.decode(text, type=Report)) for key, name, age, text in rows]
    newest = {instance.name: instance for instance in found}
    listed = [instance for instance in found if not instance.is_silent or instance is newest[instance.name]]
    return sorted(listed, key=lambda instance: instance.name)
