"""Reports whether a change has reached the other gateways."""

from typing import Protocol

import falcon

from fastcore_services.common.control.audit import details

NOT_SHARED = "applied on this gateway only; it will be shared when Redis is available"


class Sharer(Protocol):
    """The data plane operation that sends changes to other gateways."""

    def share(self, feature: str) -> str | None:
        """Send the pending "purges", "revocations" or "consumers" to Redis.

        Returns "" on success, the reason for a failure, or None if Redis is not configured.
        """
        ...


def share_and_report(
    service: Sharer, feature: str, req: falcon.Request, resp: falcon.Response, not_shared: str = NOT_SHARED
) -> None:
    """Share the change that `req` has made, and add the result to the response and the audit log."""
    error = service.share(feature)  # This is "" on success.
    if error is None:  # Without Redis, there are no other gateways.
        return
    resp.media["shared"] = not error
    details(req)["shared"] = resp.media["shared"]
    if error:
        resp.status = falcon.HTTP_202
        resp.media["detail"] = f"{not_shared}: {error}"
