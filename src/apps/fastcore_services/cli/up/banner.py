"""The text that `fastcore up` prints once everything is running."""

import os
import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from fastcore_client._shared.units import Address
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.services import Services, url
from fastcore_services.common.config.container import is_container
from fastcore_services.gateway.config.model import Gateway

TITLES = {"tasks": "task queue", "realtime": "real-time", "kv": "key-value"}
BEARER = '--oauth2-bearer "$FASTCORE_CONTROL_TOKEN"'
API_KEY = '-H "X-API-Key: $FASTCORE_REALTIME_API_KEY"'
JOB = '{"jid":"mail-1","jobtype":"send_mail","args":["ann@example.com"],"custom":{"track":600}}'
MESSAGE = '{"channel":"chat:lobby","data":{"text":"hello from curl"}}'


@dataclass(frozen=True, slots=True)
class Banner:
    """Lists the address of each service, and what to try next."""

    gateway: Gateway
    services: Services
    files: Files
    upstream: Address | None = None
    """The address of a web server that runs elsewhere."""

    def format(self, rows: dict[str, str], *, with_demo: bool) -> str:
        """Return the banner. `rows` describes the children that run application code."""
        services = self.services
        table = [("gateway", url(each.address) or str(each.address)) for each in self.gateway.listen]
        table += [("gateway", url(each.address, tls=True) or str(each.address)) for each in self.gateway.tls.listen]
        table += [("console", self._login()), *rows.items()]
        if self.upstream:
            table.append(("web", f"{self.upstream}, behind the gateway"))
        table += [(TITLES[each.name], f"{each.address}   FASTCORE_{each.name.upper()}_URL") for each in services.all]
        lines = ["", "fastcore is up.", "", *(f"  {name:12} {text}" for name, text in table), ""]
        lines += [*self._explain_variables(), ""]
        if with_demo:
            lines += self._demo_examples()
        return "\n".join([*lines, "Ctrl-C stops everything."])

    def _explain_variables(self) -> list[str]:
        """Return the lines that give an application its variables. A secret that the user has chosen is not printed."""
        file = shlex.quote(str(self.files.environment))
        if not is_container(os.environ):
            return [f"To use these services in another terminal: source {file}"]
        hint = f'To use these services on the host: eval "$(docker exec CONTAINER cat {file})"'
        has_chosen_secret = any(each.is_set("password") or each.is_set("api_key") for each in self.services.all)
        if has_chosen_secret or not self.upstream:
            return [hint]
        exports = [f"  export {name}={shlex.quote(value)}" for name, value in self.services.client_variables().items()]
        return [hint, "", "Your application needs these variables:", *exports]

    def _console(self) -> str:
        return url(self.gateway.control, tls=self.gateway.control_tls is not None)

    def _login(self) -> str:
        console = self._console()
        parameter = self._token_parameter("#") if console else ""
        if parameter:
            return f"{console}/{parameter}"
        return f"{console or self.gateway.control}   log in with FASTCORE_CONTROL_TOKEN"

    def _token_parameter(self, separator: str) -> str:
        """Return the end of a login link. A token that the user has chosen may be valid elsewhere, so it is omitted."""
        token = self.services.generated_token
        if self.gateway.control_token != token:
            return ""
        return f"{separator}token={quote(token.get_secret_value())}"

    def _demo_examples(self) -> list[str]:
        """Return the banner's lines with commands and pages to try, for the services that are running."""
        services = self.services
        console_url = self._console()
        tcp_addresses = [listener.address for listener in self.gateway.listen if not listener.address.path]
        gateway_url = url(tcp_addresses[0]) if tcp_addresses else ""
        queue_url = services.tasks and url(services.tasks.settings.control)
        examples = [f"source {shlex.quote(str(self.files.environment))}"]
        if gateway_url:
            examples += [f"curl -i {gateway_url}/", f"curl {gateway_url}/echo?hello=world"]
            examples += [f"curl -s {gateway_url}/bytes/1000000 | wc -c"]
        if console_url:
            examples += [f"curl {console_url}/readyz", f"curl {console_url}/metrics {BEARER}"]
        if queue_url:
            jobs = f"{gateway_url}/tasks/jobs" if gateway_url and is_private(self.gateway) else f"{queue_url}/jobs"
            examples += [f"curl --json '{JOB}' {jobs} {BEARER}", f"curl {jobs}/mail-1 {BEARER}"]
        if services.realtime:
            examples.append(f"curl {API_KEY} --json '{MESSAGE}' {url(services.realtime.address)}/api/publish")
        if services.kv:
            examples.append(f"redis-cli -p {services.kv.address.port} set greeting hello")
        if gateway_url:
            installed = shlex.quote(str(Path(sys.executable).with_name("fastcore")))
            program = "fastcore" if shutil.which("fastcore") else installed
            examples.append(f"{program} bench {gateway_url}/")
        lines = ["Try:", *(f"  {line}" for line in examples), ""]
        if gateway_url and services.realtime:
            lines += ["Open in two windows:"]
            lines += [f"  {gateway_url}/chat       chat rooms; send /top to use all four services"]
            lines += [f"  {gateway_url}/editor     collaborative editor"]
            lines += [f"  {gateway_url}/analytics  live analytics"]
            if services.tasks:
                lines += [f"  {gateway_url}/answer     a job streams its answer to the page"]
            lines += [""]
        if queue_url and console_url:
            page = f"{console_url}/instances/tasks/#/job/mail-1{self._token_parameter('?')}"
            lines += [f"Watch that job fail and be retried at {page}", ""]
        return lines


def is_private(settings: Gateway) -> bool:
    """Return whether the gateway listens only on loopback.

    Only then may it expose the demo's /tasks/jobs route, which leads to an admin port.
    """
    return all(each.address.is_loopback for each in (*settings.listen, *settings.tls.listen))
