"""Single requests to the example application of deploy/compose. `site` is the URL of its gateway."""

import json
import urllib.error
import urllib.request

from tests.support.waiting import SECONDS, eventually

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def send(method: str, url: str) -> tuple[int, str]:
    """Return the status and the body of a response. The status is 0 if there is no response."""
    request = urllib.request.Request(url, method=method)  # noqa: S310
    try:
        with HTTP.open(request, timeout=SECONDS) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def place_order(site: str, number: int) -> None:
    """Repeat an order until it is acknowledged."""
    eventually(lambda: send("PUT", f"{site}/orders/{number}")[0] == 202, f"order {number}", 3 * SECONDS)


def order_state(site: str, number: int) -> str:
    """Return "received", "shipped", "unknown", or "unavailable" if the request fails."""
    status, body = send("GET", f"{site}/orders/{number}")
    if status == 200:
        return str(json.loads(body)["state"])
    return "unknown" if status == 404 else "unavailable"
