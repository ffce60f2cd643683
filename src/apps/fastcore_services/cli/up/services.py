"""The settings of the task queue, the real-time server and the key-value store under `fastcore up`.

Each service reads the user's config file and variables as if it ran alone. `fastcore up` adds variables only for the
settings that the user has left open.
"""

import functools
import json
import os
import secrets
import socket
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from pydantic import SecretStr

from fastcore_client._shared.exits import CONFIG, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.child_process import Child
from fastcore_services.cli.process_table import Row
from fastcore_services.cli.readiness import passes_readyz
from fastcore_services.cli.up.files import Files
from fastcore_services.common.config import container
from fastcore_services.common.config.loader import InvalidSettingsError, Loaded
from fastcore_services.common.process import accepted_files, listeners
from fastcore_services.kv import config as kv_config
from fastcore_services.realtime.config import settings as realtime_config
from fastcore_services.tasks import config as tasks_config

LOADERS: dict[str, Callable[..., Loaded[Any]]] = {
    "tasks": tasks_config.load_settings,
    "realtime": realtime_config.load_settings,
    "kv": kv_config.load_settings,
}
# These variables of clients would make a service warn about an unknown setting.
CLIENT_VARIABLES = "FASTCORE_TASKS_URL", "FASTCORE_KV_URL", "FASTCORE_REALTIME_URL", "FASTCORE_REALTIME_TOKEN_SECRET"
# A default is also left out if the user has set one of its alternatives.
ALTERNATIVES = {
    "data": ("store",),
    "collab": ("redis",),  # The default keeps documents in a directory, which is not allowed with Redis.
}
# The service URLs and the console's login are derived from these settings, and reach other processes when they start.
SHARED_SETTINGS = "listen", "control", "password", "acl_file", "api_key", "control_token"
TLS_UNSUPPORTED = (
    "`fastcore up` connects its services in cleartext on loopback and supports TLS only on the gateway. "
    "To use TLS on another service, start that service separately"
)
APPLICATION_PORTS = range(8000, 8010)  # Application servers expect these to be free.
DEMO_NAMESPACES = {
    # Only the application publishes to chat rooms, because it authenticates the sender.
    "chat": {
        "presence": True,
        "join_leave": True,
        "history_size": 500,
        "history_ttl": "24h",
        "allow_recovery": True,
        "allow_subscribe_for_client": True,
        "allow_presence_for_subscriber": True,
        "allow_history_for_subscriber": True,
    },
    # stats:shop sends the latest statistics to each new subscriber.
    "stats": {
        "history_size": 300,
        "history_ttl": "1h",
        "force_recovery": True,
        "force_recovery_mode": "cache",
        "allow_subscribe_for_client": True,
        "allow_history_for_subscriber": True,
    },
}


class ServiceAddresses(NamedTuple):
    """The listen addresses of the children other than the gateway."""

    app: Address = Address("127.0.0.1", 9100)
    tasks: Address = Address("127.0.0.1", 7419)
    tasks_control: Address = Address("127.0.0.1", 7420)
    realtime: Address = Address("127.0.0.1", 8000)
    realtime_control: Address = Address("127.0.0.1", 8001)
    kv: Address = Address("127.0.0.1", 6380)
    kv_control: Address = Address("127.0.0.1", 6381)
    worker_health: Address = Address("127.0.0.1", 7422)


class Service:
    """One service: the user's settings from `file` and the environment, and the defaults that have been added.

    Args:
        awaits_token: Whether the service may still receive the `control_token` of another one.
    """

    def __init__(self, name: str, file: str | None, *, awaits_token: bool = False):
        self.name = name
        self._prefix = f"FASTCORE_{name.upper()}_"
        self.file = file or os.environ.get(f"{self._prefix}CONFIG")
        self.variables: dict[str, str] = {}
        self._default_keys: set[str] = set()
        without_image_defaults = {**os.environ, container.VARIABLE: ""}
        self._user_keys = set(LOADERS[name](self.file, environ=without_image_defaults).data)
        self._awaits_token = awaits_token  # Whether the shared `control_token` has yet to be added.

    def is_set(self, key: str) -> bool:
        """Return whether the user has set the top-level setting `key` or an alternative to it."""
        return not self._user_keys.isdisjoint([key, *ALTERNATIVES.get(key, ())])

    def add_defaults(self, **defaults: object) -> None:
        """Add the settings that the user has not set."""
        self._default_keys.update(defaults)
        for key, value in defaults.items():
            if not self.is_set(key):
                text = json.dumps(value, ensure_ascii=False) if isinstance(value, dict | list) else str(value)
                self.variables[self._prefix + key.upper()] = text
        vars(self).pop("settings", None)  # `settings` is a cached property, which is now out of date.

    def validate(self) -> None:
        """Raise InvalidSettingsError or CommandError unless the settings are valid with the defaults added so far."""
        self._awaits_token = False
        vars(self).pop("settings", None)  # Discard the cached property, so that the next line loads and validates it.
        _ = self.settings

    def changes_needing_restart(self) -> list[str]:
        """Read the config file again, and return the changed settings that a reload of the service cannot apply."""
        new = Service(self.name, self.file)
        # The defaults are passed to the running process as variables, which override its file. So it needs a restart
        # if the file has begun or ceased to set one of those keys.
        changed = [key for key in sorted(self._default_keys) if new.is_set(key) != self.is_set(key)]
        if changed:
            return changed
        new.variables = self.variables
        return [key for key in SHARED_SETTINGS if getattr(new.settings, key, None) != getattr(self.settings, key, None)]

    @functools.cached_property
    def settings(self) -> Any:
        """The effective settings. Raises InvalidSettingsError or CommandError if they cannot be used."""
        loaded = self._load()
        if loaded.settings is None:
            raise InvalidSettingsError.of(loaded.problems)
        for key in ("tls", "control_tls"):
            if getattr(loaded.settings, key) is not None:
                raise CommandError(f"{self.file}: {key} must not be set: {TLS_UNSUPPORTED}", CONFIG)
        return loaded.settings

    @property
    def address(self) -> Address:
        """The TCP address at which local clients reach the data plane."""
        for address in self.settings.listen:
            if not address.path:
                return reachable(address)
        raise CommandError(f"`listen` of {self.name} must include a TCP address under `fastcore up`", CONFIG)

    def find_files(self) -> list[str]:
        """Return the config file and the files that it currently refers to."""
        with accepted_files.recording() as files:
            self._load()
        return list(files)

    def child(self) -> Child:
        """Return the process of the service."""
        command = ["fastcore", self.name]
        if self.file:
            command += ["-c", self.file]
        environment = {
            # None removes these variables, which the service would report as unknown settings.
            **dict.fromkeys(CLIENT_VARIABLES, None),
            **self.variables,
            # The user's OTEL_SERVICE_NAME names the application, so each service gets its own.
            "OTEL_SERVICE_NAME": f"fastcore-{self.name}",
        }
        control = self.settings.control
        row = Row(command=f"fastcore {self.name}", address=str(self.address), health=str(control))
        is_ready = functools.partial(passes_readyz, control)
        return Child(self.name, command, [control], environment, is_ready, is_forked=True, row=row)

    def _load(self) -> Loaded[Any]:
        load = functools.partial(LOADERS[self.name], self.file)
        environ = {**os.environ, **self.variables}
        return load_awaiting_token(load, self._prefix, environ) if self._awaits_token else load(environ=environ)


class Services:
    """The services behind the gateway. `tasks`, `realtime` and `kv` are None if they are left out.

    Args:
        config_files: The user's config file of each service to run, or None.
        taken: The addresses of other children, which no service may take.
        with_commands: Whether the user's own commands run. They have the first claim to port 8000.
        in_development: Whether they also have the first claim to the terminal.
    """

    def __init__(
        self,
        config_files: Mapping[str, str | None],
        files: Files,
        taken: Iterable[Address],
        *,
        with_demo: bool,
        with_commands: bool = False,
        in_development: bool = False,
    ):
        self._taken = list(taken)
        self._with_commands = with_commands
        self.warnings: list[str] = []
        self.all = [Service(name, config_files[name], awaits_token=True) for name in config_files]
        by_name = {service.name: service for service in self.all}
        self.tasks = by_name.get("tasks")
        self.realtime = by_name.get("realtime")
        self.kv = by_name.get("kv")
        # The demos issue tokens without a login, so an application must not share their secret.
        self._token_secret = files.ensure_secret("realtime-tokens" if with_demo else "realtime-app-tokens")
        self.generated_token = SecretStr(files.ensure_secret("control"))
        directory = files.directory.absolute()
        for service in filter(None, (self.tasks, self.kv)):
            service.add_defaults(password=files.ensure_secret(service.name), data=directory / service.name)
        if self.kv:
            self.kv.add_defaults(data_api={"access": "token"})
        if self.realtime:
            namespaces = {"namespaces": DEMO_NAMESPACES} if with_demo else {}
            self.realtime.add_defaults(
                workers=1,
                trusted_proxies=["127.0.0.1"],
                api_key=files.ensure_secret("realtime-api"),
                tokens={"keys": [{"alg": "HS256", "key": self._token_secret}]},
                collab={"directory": str(directory / "collab"), "clients": "write" if with_demo else "none"},
                **namespaces,
            )
        if in_development:
            for service in self.all:
                service.add_defaults(log_level="warning")
        self._assign_addresses()
        if self.realtime and self.tasks:
            self.realtime.add_defaults(tasks=_broker_url(self.tasks))

    def allocate(self, name: str) -> Address:
        """Return the default of the ServiceAddresses field `name` if it is available, and otherwise a free port."""
        preferred: Address = getattr(ServiceAddresses(), name)
        if self._with_commands and preferred.port in APPLICATION_PORTS:
            # Leave the port to the user's server.
            preferred = Address(preferred.host, preferred.port + 10_000)
        if name in LOADERS and container.is_container(os.environ):
            # A published port does not reach loopback. These data planes always have credentials here.
            preferred = Address("0.0.0.0", preferred.port)  # noqa: S104
        address = preferred
        try:
            listeners.probe([*self._taken, preferred])
        except CommandError:
            address = free_address(preferred.host)
            self.warnings.append(f"{preferred} is in use, so {name.replace('_', ' ')} listens on {address}")
        self._taken.append(address)
        return address

    def client_variables(self) -> dict[str, str]:
        """Return the environment variables with which an application reaches the services."""
        variables = {}
        if tasks := self.tasks:
            variables["FASTCORE_TASKS_URL"] = _broker_url(tasks)
        if kv := self.kv:
            variables["FASTCORE_KV_URL"] = f"redis://default{_credentials(kv.settings.password)}{kv.address}"
        if realtime := self.realtime:
            variables["FASTCORE_REALTIME_URL"] = url(realtime.address)
            api_key = realtime.settings.api_key
            if api_key is not None:
                variables["FASTCORE_REALTIME_API_KEY"] = api_key.get_secret_value()
            if not realtime.is_set("tokens"):
                variables["FASTCORE_REALTIME_TOKEN_SECRET"] = self._token_secret
        return variables

    def operator_variables(self) -> dict[str, str]:
        """Return the credentials for curl, redis-cli and the `fastcore` commands. The application does not get them."""
        variables = {"FASTCORE_CONTROL_TOKEN": self._token.get_secret_value()}
        if self.kv:
            variables["REDISCLI_AUTH"] = self.kv.settings.password.get_secret_value()
        # Add the services' own token variables, which the `fastcore tasks` and `fastcore kv` commands read.
        for service in filter(None, (self.tasks, self.kv)):
            variables |= {name: value for name, value in service.variables.items() if name.endswith("CONTROL_TOKEN")}
        return variables

    def share_login(self, gateway_token: SecretStr | None) -> SecretStr:
        """Make all control planes accept one bearer token, because the console passes on that of its user.

        Returns the user's `control_token`, or else the generated one.
        """
        tokens = {gateway_token, *(service.settings.control_token for service in self.all)} - {None}
        if len(tokens) > 1:
            raise CommandError(
                "the services have different values for control_token, but the console has one login; "
                "set it for one service only, and `fastcore up` applies it to all",
                CONFIG,
            )
        user_token = next(iter(tokens), None)
        token = user_token or self.generated_token
        self._token = token
        for service in self.all:
            service.add_defaults(control_token=token.get_secret_value())
            service.validate()
        return token

    def _assign_addresses(self) -> None:
        """Check that the configured addresses are free, and allocate those that are not configured."""
        for service in self.all:
            if service.is_set("listen"):
                self._taken += service.settings.listen
            if service.is_set("control"):
                self._taken.append(service.settings.control)
        listeners.probe(self._taken)
        for service in self.all:
            for key, name in (("listen", service.name), ("control", f"{service.name}_control")):
                if not service.is_set(key):
                    service.add_defaults(**{key: self.allocate(name)})


def load_awaiting_token(load: Callable[..., Loaded[Any]], prefix: str, environ: Mapping[str, str]) -> Loaded[Any]:
    """Call `load`, but accept settings such as `metrics_token` that require a `control_token` and do not have one yet.

    The caller must validate them again after `Services.share_login`. `prefix` is that of the service's variables.
    """
    loaded = load(environ=environ)
    if loaded.problems and "control_token" not in loaded.data:
        # Validate with a placeholder token, and then remove it from the result.
        loaded = load(environ={**environ, f"{prefix}CONTROL_TOKEN": secrets.token_hex()})
        if loaded.settings is not None:
            loaded.settings = loaded.settings.model_copy(update={"control_token": None})
    return loaded


def free_address(host: str) -> Address:
    """Return an address of the IPv4 `host` whose port is not in use."""
    with socket.socket() as probe:
        probe.bind((host, 0))
        return Address(host, probe.getsockname()[1])


def reachable(address: Address) -> Address:
    """Return `address`, with a wildcard host replaced by loopback."""
    return Address("127.0.0.1", address.port) if address.is_any else address


def url(address: Address, *, tls: bool = False) -> str:
    """Return the URL at which a local browser reaches `address`, or "" for a Unix socket."""
    if address.path:
        return ""
    scheme = "https" if tls else "http"
    return f"{scheme}://{reachable(address)}"


def _broker_url(tasks: Service) -> str:
    return f"tcp://{_credentials(tasks.settings.password)}{tasks.address}"


def _credentials(password: SecretStr) -> str:
    return f":{quote(password.get_secret_value(), safe='')}@"
