"""Control plane endpoints that report and correct the consumers' usage."""

import time
from datetime import UTC, date, datetime, timedelta
from typing import Annotated, Any, Literal

import falcon
import msgspec

from fastcore._internal.proxy.meter import pack_batch
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import Parameter, decode_body, integer, link_next_page, matching
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.control.store_access import UNAVAILABLE, StoreService, http_errors
from fastcore_services.gateway.store import consumers, journal, usage
from fastcore_services.gateway.store.usage import Batch, Usage

PAGE_MAX = 10_000
PERIODS_MAX = 1100  # Three years of days.

Account = Annotated[str, matching("[ -~]+", "printable ASCII text"), msgspec.Meta(max_length=321)]
Period = Annotated[str, matching("[2-8][0-9]{3}-[0-9]{2}(-[0-9]{2})?", "a month or a day")]
PageCursor = Annotated[str, matching("[0-9-]+ [ -~]+", "a period and a name")]
Amount = Annotated[int, msgspec.Meta(gt=-(10**15), lt=10**15)]

QUERY = {
    "consumer": Parameter("a consumer's name, or PROVIDER/SUBJECT for an identity with a plan from a claim", Account),
    "by": Parameter("the length of the periods", Literal["day", "month"], "month"),
    "from": Parameter("the first day or month, such as 2027-01-31 or 2027-01 (default: the month of `to`)", Period),
    "to": Parameter("the last day or month (default: `from` if that is a month, and otherwise today)", Period),
    "limit": Parameter("page size", integer(1, PAGE_MAX), 1000),
    "after": Parameter("cursor from the Link header of the previous response", PageCursor),
}


class Adjustment(msgspec.Struct, forbid_unknown_fields=True):
    """Adds to a consumer's usage on `day`, by default today (UTC). Negative `units` are a credit."""

    consumer: Account
    units: Amount
    requests: Amount = 0
    day: date | None = None


class UsageViews:
    """Handlers for /usage."""

    def __init__(self, service: StoreService):
        self._service = service
        self.endpoints = (
            Endpoint(
                "/usage",
                "List the units and requests per consumer and calendar period (UTC), by period and name. They include "
                "the requests on other gateways up to a second ago.",
                self.report,
                schema={"type": "array"},
                query=QUERY,
                errors={400: "a period is invalid", **UNAVAILABLE},
            ),
            Endpoint(
                "/usage",
                "Correct a consumer's usage, for example to restore part of its quota.",
                self.adjust,
                method="POST",
                body=Adjustment,
                responses={200: "saved"},
                errors={403: "no control_token is set", 404: "a credit names no consumer or usage", **UNAVAILABLE},
            ),
        )

    def report(
        self, req: falcon.Request, resp: falcon.Response, consumer: str | None, limit: int, **query: Any
    ) -> None:
        """List one page of usage. `from` is a keyword, so the periods arrive in `query`."""
        try:
            periods = list_periods(query["by"], query["from"], query["to"], datetime.now(UTC).date())
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        after = None
        if query["after"]:
            period, _, name = query["after"].partition(" ")
            after = Usage(period, name, 0, 0)
        fleet = self._service.fleet
        rows = []
        if fleet.database.exists():
            with http_errors():
                if after is None:
                    fleet.fold_usage()
                rows = usage.page(fleet.database, periods, consumer, after, limit + 1)
        resp.media = [row._asdict() for row in rows[:limit]]
        if len(rows) > limit:
            link_next_page(req, resp, after=f"{rows[limit - 1].period} {rows[limit - 1].consumer}")

    def adjust(self, req: falcon.Request, resp: falcon.Response) -> None:
        if self._service.settings.control_token is None:
            raise falcon.HTTPForbidden(
                description="changing usage requires a control_token, or any local process could reset its own quota"
            )
        given = decode_body(req, Adjustment)
        day = given.day or datetime.now(UTC).date()
        if not 2000 <= day.year < 9000:
            raise falcon.HTTPBadRequest(description="the year must be from 2000 to 8999 - at `$.day`")
        if given.units < 0:
            self._require_account(given.consumer, day)
        resp.media = {"consumer": given.consumer, "day": str(day), "units": given.units, "requests": given.requests}
        details(req).update(resp.media)
        batch = Batch(day, time.time(), pack_batch([(given.consumer, given.units, given.requests)]))
        fleet = self._service.fleet
        with http_errors(), fleet.change() as session:
            journal.append(session, "usage", batch.encode())
        fleet.catch_up(with_usage=True)

    def _require_account(self, name: str, day: date) -> None:
        """Raise 404 unless `name` is a consumer, or has usage in the month of `day`."""
        fleet = self._service.fleet
        month = usage.month_of(day)
        with http_errors():
            if consumers.find(fleet.database, [name]):
                return
            fleet.fold_usage()
            if not usage.page(fleet.database, [month], name, None, 1):
                raise falcon.HTTPNotFound(description=f"{name!r} is not a consumer, and has no usage in {month}")


def list_periods(by: str, first: str | None, last: str | None, today: date) -> list[str]:
    """Return the days or months from `first` to `last`, which are each a day or a month. Raises ValueError."""
    if last is None:
        last = first if first and len(first) == len("2027-01") else str(today)
    start, _ = _days_of(first or last[: len("2027-01")])
    _, end = _days_of(last)
    if end < start:
        raise ValueError(f"`to` must not be before `from`, but {end} is before {start}")
    if by == "month" and (start.day != 1 or (end != today and (end + timedelta(1)).day != 1)):
        raise ValueError("with by=month, `from` and `to` must be whole months; use by=day for parts of a month")
    if by == "month":
        months = range(12 * start.year + start.month - 1, 12 * end.year + end.month)
        periods = [f"{month // 12}-{month % 12 + 1:02}" for month in months]
    else:
        periods = [str(start + timedelta(days)) for days in range(min((end - start).days, PERIODS_MAX) + 1)]
    if len(periods) > PERIODS_MAX:
        raise ValueError(f"a request must cover at most {PERIODS_MAX} periods")
    return periods


def _days_of(period: str) -> tuple[date, date]:
    """Return the first and the last day of a day or month."""
    try:
        if len(period) == len("2027-01-31"):
            return date.fromisoformat(period), date.fromisoformat(period)
        start = date.fromisoformat(f"{period}-01")
    except ValueError:
        raise ValueError(f"{period} is not a day or month of the calendar") from None
    return start, (start + timedelta(31)).replace(day=1) - timedelta(1)
