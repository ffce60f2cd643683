"""Sells a route of a Compose project to a consumer, whose key, revocation and usage must survive the scenario."""

import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

from tests.deploy.support.compose.orders import PORT
from tests.deploy.support.compose.runner import Deployment, Service
from tests.support.waiting import eventually

QUOTA = 10
USED = 6
CONFIG = "/etc/fastcore/gateway.yaml"
OLD_CONFIG = "/etc/fastcore/gateway-0.1.yaml"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def _predates_store(build: Path | None) -> bool:
    return build is not None and not (build / "fastcore_services/gateway/store").exists()


class Customers:
    """Adds a plan and a route to the settings of the gateways. Create it before they start."""

    def __init__(self, deployment: Deployment, directory: Path):
        self._deployment = deployment
        self._gateways = [service for name, service in deployment.services.items() if name.startswith("gateway")]
        self._must_import = _predates_store(self._gateways[0].build)
        self._file = directory / "gateway.yaml"
        self._old_file = directory / "gateway-0.1.yaml"
        self._write_settings(Path(self._mount(self._gateways[0])["source"]))
        for gateway in self._gateways:
            gateway.definition["volumes"].append(
                {"type": "bind", "source": str(self._old_file), "target": OLD_CONFIG, "read_only": True}
            )
            if self._must_import:
                # Version 0.1 needs a writable directory. This one does not outlive the container, so only Redis lasts.
                gateway.definition["environment"]["STATE_DIRECTORY"] = "/tmp/state"
            self._mount(gateway)["source"] = str(self._old_file if self._must_import else self._file)

    def _write_settings(self, shipped: Path) -> None:
        yaml = YAML(typ="safe")
        settings = yaml.load(shipped)
        settings["auth"] = {"providers": {"customers": {"api_keys": {"consumers": True}}}}
        settings["routes"].append({"path": "/sold", "auth": "customers", "respond": {"status": 200}})
        yaml.dump(settings | {"plans": {"paid": {"quota": f"{QUOTA}/month"}}}, self._file)
        del settings["store"]
        limit = {"rate": QUOTA, "period": "30d", "by": ["user"], "shared": "redis" in settings}
        settings.setdefault("rate_limits", {})["monthly"] = limit
        yaml.dump(settings | {"plans": {"paid": {"rate_limits": ["monthly"]}}}, self._old_file)

    @staticmethod
    def _mount(gateway: Service) -> dict[str, Any]:
        (volume,) = (volume for volume in gateway.definition["volumes"] if volume["target"] == CONFIG)
        return volume

    def upgrade(self, service: Service) -> None:
        """Give a stopped service the settings for this clone's build."""
        if service in self._gateways:
            self._mount(service)["source"] = str(self._file)
            service.definition["environment"].pop("STATE_DIRECTORY", None)

    def sign_up(self, front: str) -> None:
        """Create the consumer, revoke one of its keys, and use a part of its quota."""
        keys = [{"key": "customer-key"}, {"key": "leaked-key"}]
        self._administer("/consumers", {"name": "acme", "plan": "paid", "keys": keys})
        self._administer("/tokens/revoke", {"token": "leaked-key"})
        for _ in range(USED):
            eventually(lambda: self._status(front, "customer-key") == 200, "a gateway to admit the consumer")
        if not self._must_import:  # A gateway that is killed loses its last moments of usage.
            eventually(lambda: self._stored_units() == USED, "the store to have the usage")

    def check(self, front: str) -> None:
        """Verify that the gateways still refuse the revoked key, and admit just the rest of the quota."""
        assert self._status(front, "leaked-key") == 401
        for gateway in self._gateways if self._must_import else ():
            result = self._deployment.execute(gateway.name, "fastcore", "gateway", "import", OLD_CONFIG, "-c", CONFIG)
            assert result.returncode == 0, result.stderr
        assert self._stored_units() == USED
        assert [self._status(front, "customer-key") for _ in range(QUOTA - USED)] == [200] * (QUOTA - USED)
        eventually(lambda: self._stored_units() == QUOTA, "the store to have the usage")
        eventually(lambda: self._status(front, "customer-key") == 429, "the quota to be exhausted")

    def _stored_units(self) -> int:
        return sum(row["units"] for row in self._administer("/usage?consumer=acme"))

    def _administer(self, path: str, body: object = None) -> Any:
        headers = {
            "Authorization": f"Bearer {self._deployment.secrets['CONTROL_TOKEN']}",
            "Content-Type": "application/json",
        }
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self._gateways[0].address}:8081{path}", data, headers)
        with HTTP.open(request, timeout=20) as response:
            return json.load(response)

    @staticmethod
    def _status(front: str, key: str) -> int:
        request = urllib.request.Request(f"http://{front}:{PORT}/sold", headers={"X-API-Key": key})
        try:
            with HTTP.open(request, timeout=20) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            error.close()
            return error.code
