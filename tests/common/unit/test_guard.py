"""The access rules that all control planes share."""

from types import SimpleNamespace

import falcon
import pytest
from falcon.testing import create_req

from fastcore_client._shared.units import Address
from fastcore_services.common.control.guard import DataPlaneAuth, Guard, data_plane_auth

ALLOWED = 200


def status(
    method: str,
    path: str,
    headers: dict[str, str] | None = None,
    tokens: tuple[str, ...] = (),
    data_plane: DataPlaneAuth | None = None,
    has_host: bool = True,
) -> int:
    """Return the status with which a guard on the loopback address refuses a local request, or ALLOWED."""
    guard = Guard(tokens, Address("127.0.0.1", 8081), [], ["/livez"], data_plane)
    request = create_req(method=method, path=path, host="localhost", headers=headers, remote_addr="127.0.0.1")
    if not has_host:
        del request.env["HTTP_HOST"]
    try:
        guard.process_request(request, falcon.Response())
    except falcon.HTTPError as error:
        return error.status_code
    return ALLOWED


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE"])
@pytest.mark.parametrize(
    ("site", "expected"), [("cross-site", 403), ("same-site", 403), ("same-origin", ALLOWED), ("none", ALLOWED)]
)
def test_page_of_another_origin_cannot_send_a_change(method: str, site: str, expected: int) -> None:
    """Another port of localhost, such as that of a development server, is the same site."""
    assert status(method, "/config", {"Sec-Fetch-Site": site}) == expected


def test_request_without_a_host_header_reaches_only_the_probes() -> None:
    assert status("GET", "/livez", has_host=False) == ALLOWED
    assert status("GET", "/config", has_host=False) == 421


def test_monitoring_path_can_be_read_but_not_changed_without_the_password() -> None:
    data_plane = DataPlaneAuth(["secret"])
    assert status("GET", "/config", data_plane=data_plane) == ALLOWED
    assert status("PUT", "/config", data_plane=data_plane) == 401
    assert status("PUT", "/config", {"Authorization": "Bearer secret"}, data_plane=data_plane) == ALLOWED


@pytest.mark.parametrize(("is_required", "expected"), [(True, 403), (False, ALLOWED)])
def test_local_client_cannot_bypass_the_client_certificates_of_the_data_plane(is_required: bool, expected: int) -> None:
    tls = SimpleNamespace(requires_client_certificate=lambda: is_required)
    assert status("GET", "/jobs", data_plane=data_plane_auth([], tls)) == expected


@pytest.mark.parametrize("token", ["", "secre", "secrets", "SECRET"])
def test_token_must_match_completely(token: str) -> None:
    assert status("GET", "/jobs", {"Authorization": f"Bearer {token}"}, tokens=("secret",)) == 401
