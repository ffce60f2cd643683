"""The `problems` setting: where a service reports what is wrong, and what it does not report."""

from collections.abc import Iterable, Iterator
from typing import Annotated

from pydantic import AfterValidator, SecretStr

from fastcore_services.common.config.base import Finding, Listed, Section, did_you_mean, split_url
from fastcore_services.common.problems.conditions import COMMON, Condition


def _webhook_url(url: SecretStr) -> SecretStr:
    parts = split_url(url.get_secret_value())
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("the URL must start with https:// or http://")
    if "@" in parts.netloc:
        raise ValueError("the URL must not contain a user name or password; put a secret in its path or query")
    return url


class Problems(Section):
    """How the service reports [problems](../problems.md)."""

    webhook: Annotated[SecretStr, AfterValidator(_webhook_url)] | None = None
    """The URL of a Slack-compatible incoming webhook, which is told when a problem opens and when it closes. That
    includes the problems of the instances in `console`."""
    ignore: Annotated[tuple[str, ...], Listed] = ()
    """Conditions of this service that are normal for your application, each as `Name` or `Name:subject`, such as
    `GatewaySlow:reports`."""


def check_ignored(settings: Problems, conditions: Iterable[Condition]) -> Iterator[Finding]:
    """Yield an error for each entry of `ignore` that names none of the service's `conditions` or the common ones."""
    known = [condition.name for condition in (*COMMON, *conditions)]
    for index, entry in enumerate(settings.ignore):
        name, _, _ = entry.partition(":")
        if name not in known:
            yield ("problems", "ignore", index), f"this service has no condition {name!r}{did_you_mean(name, known)}"
