"""The gateway's status page, tested in a real browser."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.browser import Browser
from tests.support.gateway.process import Gateway
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import eventually

SETTINGS = """\
upstreams:
  good: {{targets: ["{address}"], adaptive: true}}
  dead: {{targets: ["127.0.0.1:{closed_port}"], breaker: {{failures: 1}}}}
redis: {{url: "redis://127.0.0.1:{closed_port}/0"}}
rate_limits:
  few: {{rate: 1, period: 60s, by: [ip]}}
  far: {{rate: 5, period: 60s, shared: true}}
  slots: {{concurrent: 5}}
routes:
  - {{name: all, path: /, upstream: good, rate_limits: [few, far, slots], compress: true}}
  - {{name: broken, path: /broken, upstream: dead}}
  - {{name: shared, path: /shared, split: [{{upstream: good, weight: 95}}, {{upstream: dead, weight: 5}}]}}
  - {{name: old, exact: /old, methods: [GET], redirect: "/"}}
"""


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    with contextlib.closing(Browser(tmp_path / "browser")) as browser:
        yield browser
        assert browser.errors == []


def rows(browser: Browser, section: str) -> list[list[str]]:
    return [row.locator("td").all_inner_texts() for row in browser.page.locator(f"#{section} tbody tr").all()]


@pytest.fixture
def gateway(start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]) -> Gateway:
    upstream = make_upstream().serve(respond_ok_forever)
    (closed_port,) = free_ports(1)
    gateway = start_gateway(SETTINGS.format(address=upstream.address, closed_port=closed_port))
    assert [gateway.request(get(path)).status for path in ("/", "/", "/broken")] == [200, 429, 502]
    return gateway


def test_web_ui_overview_page_lists_upstreams_routes_and_rate_limits(gateway: Gateway, browser: Browser) -> None:
    browser.open(f"http://127.0.0.1:{gateway.control}/")
    eventually(lambda: browser.page.inner_text("#refused") == "0", "a rate, which needs two samples")
    assert browser.page.inner_text("#state") == "degraded"
    assert browser.page.inner_text("#total") == "3"
    assert browser.page.inner_text("#redis") == "Redis is unreachable"
    upstreams = {row[0]: row for row in rows(browser, "upstreams")}
    assert upstreams["good"][2].startswith("concurrency limit ")
    assert upstreams["dead"][2].startswith("breaker ")
    routes = {row[0]: row for row in rows(browser, "routes")}
    assert routes["all"][2:4] == ["good", "limits, compression"]
    assert routes["shared"][2] == "good 95, dead 5"
    assert routes["old"][1:3] == ["GET = /old", "redirect"]
    limits = {row[0]: row[1:4] for row in rows(browser, "limits")}
    assert limits == {
        "few": ["1 per 1m", "ip", "local"],
        "far": ["5 per 1m", "global", "Redis"],
        "slots": ["5 concurrent", "global", "local"],
    }
