"""The text that `fastcore up` prints once everything is running."""

import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.services import Services, url
from fastcore_services.gateway.config.model import Gateway

JOB = '{"jid":"mail-1","jobtype":"send_mail","args":["ann@example.com"],"custom":{"track":600}}'
MESSAGE = '{"channel":"chat:lobby","data":{"text":"hello from curl"}}'


@dataclass(frozen=True, slots=True)
class Banner:
    """Lists the address of each service, and what to try next."""

    gateway: Gateway
    services: Services
    files: Files

    def format(self, rows: dict[str, str], *, with_demo: bool) -> str:
        """Return the banner. `rows` describes the children that run application code."""
        services = self.services
        table = [("gateway", url(each.address) or str(each.address)) for each in self.gateway.listen]
        table += [("gateway", url(each.address, tls=True) or str(each.address)) for each in self.gateway.tls.listen]
        table += [
            ("console", f"{self._console() or self.gateway.control}   log in with {self._login()}"),
            *rows.items(),
            ("task queue", f"{services.tasks.address}   FASTCORE_TASKS_URL"),
            ("real-time", f"{services.realtime.address}   FASTCORE_REALTIME_URL"),
            ("key-value", f"{services.kv.address}   FASTCORE_KV_URL"),
        ]
        lines = ["", "fastcore is up.", "", *(f"  {name:13}{text}" for name, text in table), ""]
        lines += [f"To use these services in another terminal: source {shlex.quote(str(self.files.environment))}", ""]
        if with_demo:
            lines += self._demo_examples()
        return "\n".join([*lines, "Ctrl-C stops everything."])

    def _console(self) -> str:
        return url(self.gateway.control, tls=self.gateway.control_tls is not None)

    def _login(self) -> str:
        if self.gateway.control_token is not None:
            return "your control_token"
        if self.services.realtime.is_set("api_key_file"):
            return "the real-time server's API key"
        return f"the token in {self.files.api_key}"

    def _demo_examples(self) -> list[str]:
        """Return example commands, except those that would need a secret that the user has chosen."""
        services, console = self.services, self._console()
        front = next((url(each.address) for each in self.gateway.listen if not each.address.path), "")
        queue = "" if services.tasks.settings.control_token else url(services.tasks.settings.control)
        examples = []
        if front:
            examples += [f"curl -i {front}/", f"curl {front}/echo?hello=world"]
            examples += [f"curl -s {front}/bytes/1000000 | wc -c"]
        if console and self.gateway.control_token is None:
            examples += [f"curl {console}/readyz", f"curl {console}/metrics"]
        if queue:
            jobs = f"{front}/tasks/jobs" if front and is_private(self.gateway) else f"{queue}/jobs"
            examples += [f"curl --json '{JOB}' {jobs}", f"curl {jobs}/mail-1"]
        if not services.realtime.is_set("api_key_file"):
            key = f'"X-API-Key: $(cat {shlex.quote(str(self.files.api_key))})"'
            examples.append(f"curl -H {key} --json '{MESSAGE}' {url(services.realtime.address)}/api/publish")
        if services.kv.settings.password is None:
            examples.append(f"redis-cli -p {services.kv.address.port} set greeting hello")
        if front:
            installed = shlex.quote(str(Path(sys.executable).with_name("fastcore")))
            examples.append(f"{'fastcore' if shutil.which('fastcore') else installed} bench {front}/")
        lines = ["Try:", *(f"  {line}" for line in examples), ""]
        if front:
            lines += ["Open in two windows:"]
            lines += [f"  {front}/chat       chat rooms; send /top to use all four services"]
            lines += [f"  {front}/editor     collaborative editor"]
            lines += [f"  {front}/analytics  live analytics", ""]
        if queue and console:
            lines += [f"Watch that job fail and be retried at {console}/instances/tasks/#/job/mail-1", ""]
        return lines


def is_private(settings: Gateway) -> bool:
    """Return whether the gateway listens only on loopback.

    Only then may it expose the demo's unauthenticated /tasks/jobs route, which lets any client run jobs.
    """
    return all(each.address.is_loopback for each in (*settings.listen, *settings.tls.listen))
