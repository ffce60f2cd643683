"""The `console` setting: the other service instances that a control plane shows in its web console."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

from pydantic import AfterValidator

from fastcore_client._shared.units import Address, parse_address
from fastcore_services.common.config.base import Finding, Name, Section, split_url
from fastcore_services.common.config.referenced_files import find_problem

INSTANCES_MAX = 64


def _address_of(url: str) -> Address:
    """Return the address in a control plane's URL. Raises ValueError if the URL has anything else."""
    if url.startswith("unix:"):
        return parse_address(url)
    parts = split_url(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("the URL must have the form http://host:port, https://host:port or unix:/path")
    if "@" in parts.netloc:
        raise ValueError("the URL must not contain credentials; the console passes on the token of its user")
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise ValueError("the URL must be the root of a control plane, without a path, query or fragment")
    if parts.port is not None:
        return parse_address(parts.netloc)
    default_port = 443 if parts.scheme == "https" else 80
    return parse_address(f"{parts.netloc}:{default_port}")


def _control_url(url: str) -> str:
    _address_of(url)
    return url


class Instance(Section):
    """Another service instance that the web console shows."""

    service: Literal["gateway", "tasks", "realtime", "kv"]
    """The service that the instance runs."""
    url: Annotated[str, AfterValidator(_control_url)]
    """The instance's control plane: `http://host:port`, `https://host:port` or `unix:/path`."""
    name: Name | None = None
    """The name in the navigation and in URLs. The default is the service, numbered if it occurs several times."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign the instance's certificate. The default is the system's trust store."""

    @property
    def address(self) -> Address:
        return _address_of(self.url)

    @property
    def uses_tls(self) -> bool:
        return self.url.lower().startswith("https:")


def instance_names(instances: Sequence[Instance]) -> Iterator[str]:
    """Yield the configured or default name of each instance."""
    totals = Counter(instance.service for instance in instances)
    seen = Counter[str]()
    for instance in instances:
        service = instance.service
        seen[service] += 1
        default_name = service if totals[service] == 1 else f"{service}-{seen[service]}"
        yield instance.name or default_name


def own_name(service: str, instances: Sequence[Instance]) -> str:
    """Return the name of the instance of `service` that hosts a console with `instances`."""
    return f"{service} (console)" if service in instance_names(instances) else service


def check_console(instances: Sequence[Instance], control: Address, has_token: bool) -> Iterator[Finding]:
    """Yield the errors in the `console` setting of a control plane that listens on `control`."""
    names = list(instance_names(instances))
    for index, instance in enumerate(instances):
        at = ("console", index)
        if names[index] in names[:index]:
            yield at, f"another instance is also named {names[index]!r}; give each instance a different name"
        if instance.address.path and not control.path and not has_token:
            yield (
                (*at, "url"),
                "a Unix socket requires control_token, because the console would otherwise let every local user "
                "bypass the socket's permissions",
            )
        if instance.ca_file is not None:
            if not instance.uses_tls:
                yield (*at, "ca_file"), "ca_file requires an https URL"
            elif problem := find_problem(instance.ca_file):
                yield (*at, "ca_file"), problem
