"""Sells a route of a Compose project to a consumer, whose key, revocation and usage must survive the scenario."""

import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

from tests.deploy.support.compose.deployment import Deployment
from tests.support.waiting import eventually

QUOTA = 10
USED = 6
STORE_PACKAGE = "src/apps/fastcore_services/gateway/store"
"""Version 0.1 lacks this directory."""
OLD_CONFIG = "/etc/fastcore/gateway-0.1.yaml"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Customers:
    """Adds a plan and a route to the settings of the gateways. Create it before they start.

    Args:
        earlier_source: The source tree of the revision on which the gateways start, if that is not this clone.
    """

    def __init__(self, deployment: Deployment, earlier_source: Path | None = None):
        self._deployment = deployment
        self._gateways = [service for service in deployment.services if service.startswith("gateway")]
        self._must_import = earlier_source is not None and not (earlier_source / STORE_PACKAGE).exists()
        self._file = deployment.directory / "gateway.yaml"
        self._old_file = deployment.directory / "gateway-0.1.yaml"
        self._write_settings()
        for gateway in self._gateways if self._must_import else ():
            deployment.override(gateway, volumes=[f"{self._old_file}:{OLD_CONFIG}:ro"])
            # Version 0.1 needs a writable directory. This one does not outlive the container, so only Redis lasts.
            deployment.set_environment(gateway, FASTCORE_GATEWAY_CONFIG=OLD_CONFIG, STATE_DIRECTORY="/tmp/state")

    def _write_settings(self) -> None:
        yaml = YAML(typ="safe")
        settings = yaml.load(self._file)
        settings["auth"] = {"providers": {"customers": {"api_keys": {"consumers": True}}}}
        settings["routes"].append({"path": "/sold", "auth": "customers", "respond": {"status": 200}})
        yaml.dump(settings | {"plans": {"paid": {"quota": f"{QUOTA}/month"}}}, self._file)
        del settings["store"]
        limit = {"rate": QUOTA, "period": "30d", "by": ["user"], "shared": "redis" in settings}
        settings.setdefault("rate_limits", {})["monthly"] = limit
        yaml.dump(settings | {"plans": {"paid": {"rate_limits": ["monthly"]}}}, self._old_file)
        self._old_file.chmod(0o644)

    def upgrade(self, service: str) -> None:
        """Give the next container of a service the settings for this clone's image."""
        if service in self._gateways:
            self._deployment.set_environment(service, FASTCORE_GATEWAY_CONFIG=None, STATE_DIRECTORY=None)

    def sign_up(self) -> None:
        """Create the consumer, revoke one of its keys, and use a part of its quota."""
        keys = [{"key": "customer-key"}, {"key": "leaked-key"}]
        self._administer("/consumers", {"name": "acme", "plan": "paid", "keys": keys})
        self._administer("/tokens/revoke", {"token": "leaked-key"})
        for _ in range(USED):
            eventually(lambda: self._status("customer-key") == 200, "a gateway to admit the consumer")
        if not self._must_import:  # A gateway that is killed loses its last moments of usage.
            eventually(lambda: self._stored_units() == USED, "the store to have the usage")

    def check(self) -> None:
        """Verify that the gateways still refuse the revoked key, and admit just the rest of the quota."""
        assert self._status("leaked-key") == 401
        for gateway in self._gateways if self._must_import else ():
            self._deployment.execute(gateway, "fastcore", "gateway", "import", OLD_CONFIG)
        assert self._stored_units() == USED
        assert [self._status("customer-key") for _ in range(QUOTA - USED)] == [200] * (QUOTA - USED)
        eventually(lambda: self._stored_units() == QUOTA, "the store to have the usage")
        eventually(lambda: self._status("customer-key") == 429, "the quota to be exhausted")

    def _stored_units(self) -> int:
        return sum(row["units"] for row in self._administer("/usage?consumer=acme"))

    def _administer(self, path: str, body: object = None) -> Any:
        headers = {
            "Authorization": f"Bearer {self._deployment.secrets['CONTROL_TOKEN']}",
            "Content-Type": "application/json",
        }
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self._deployment.console}{path}", data, headers)  # noqa: S310
        with HTTP.open(request, timeout=20) as response:
            return json.load(response)

    def _status(self, key: str) -> int:
        request = urllib.request.Request(f"{self._deployment.site}/sold", headers={"X-API-Key": key})  # noqa: S310
        try:
            with HTTP.open(request, timeout=20) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            error.close()
            return error.code
