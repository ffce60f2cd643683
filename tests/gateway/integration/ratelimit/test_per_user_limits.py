"""Rate limits keyed by the authenticated user."""

from collections.abc import Callable

from tests.gateway.support.process import Gateway
from tests.support.issuers import Issuer, bearer, make_token, send_tagged, settings
from tests.support.upstream import RawUpstream


def test_each_user_has_a_separate_quota(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    text = settings(issuer, upstream, more="- {path: /counted, upstream: u, auth: main, rate_limits: [mine]}")
    gateway = start_gateway("rate_limits: {mine: {rate: 2, period: 1h, by: [user]}}\n" + text, workers=2)
    for name in ("alice", "bob"):  # Each user's first request waits for verification; later ones hit the auth cache.
        token = bearer(make_token(sub=name))
        assert [send_tagged(gateway, "/counted", token).status for _ in range(4)] == [200, 200, 429, 429]
    other = bearer(make_token(sub="alice", jti="another token, the same user"))
    assert send_tagged(gateway, "/counted", other).status == 429
    assert send_tagged(gateway, "/counted").status == 401
