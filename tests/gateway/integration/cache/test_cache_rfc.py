"""Cache conformance with RFC 9111 and the related parts of RFC 9110, 5861, 9211 and 9213.

Each case defines an origin response and a sequence of requests; `fetched` is the number that must reach the origin. The
origin's Age header simulates the passing of time: a response with `Age: 90` is 90 seconds old.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from email.utils import formatdate
from time import time
from typing import Any

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire
from tests.support.upstream import RawUpstream


def date(seconds: int) -> str:
    """Return a placeholder for the date `seconds` after the case starts, which can be minutes after import."""
    return f"<now{seconds:+}>"


def expand_dates(text: str, now: float) -> str:
    return re.sub(r"<now([+-]\d+)>", lambda found: formatdate(now + int(found[1]), usegmt=True), text)


@dataclass
class Case:
    section: str
    description: str
    response_headers: list[str]
    requests: list[dict[str, str]] = field(default_factory=lambda: [{}, {}])
    fetched: int = 1
    status: int = 200
    last_status: int | None = None
    """Expected status of the last response. None means 200."""
    fields: dict[str, str | None] = field(default_factory=dict)
    """Expected headers of the last response. A trailing * matches any suffix."""
    method: str = "GET"


def stored(section: str, description: str, *headers: str, **more: Any) -> Case:
    return Case(section, description, list(headers), **{"fetched": 1, **more})


def fetched_again(section: str, description: str, *headers: str, **more: Any) -> Case:
    return Case(section, description, list(headers), **{"fetched": 2, **more})


FRESH = "Cache-Control: max-age=100"
AUTH = {"Authorization": "Basic YTpi"}

CASES = [
    # --- 3: storing ---
    stored("3", "the response contains an explicit max-age", FRESH),
    stored("3", "an Expires field", f"Expires: {date(100)}", f"Date: {date(0)}"),
    stored("3", "an s-maxage directive", "Cache-Control: s-maxage=100"),
    stored("3", "a public directive, and a heuristic", "Cache-Control: public", f"Last-Modified: {date(-86400)}"),
    stored("3", "a status that is defined as heuristically cacheable", f"Last-Modified: {date(-86400)}"),
    fetched_again("3", "an event stream", "Content-Type: text/event-stream", f"Last-Modified: {date(-86400)}"),
    fetched_again("3", "no explicit or heuristic lifetime", "X-Nothing: 1"),
    fetched_again("3", "the request method is understood: an unsafe one is never stored", FRESH, method="PUT"),
    *(
        stored("3", f"status {status} with an explicit lifetime is stored", FRESH, status=status, last_status=status)
        for status in (203, 300, 301, 302, 307, 308, 400, 403, 404, 405, 410, 414, 451, 500, 501)
    ),
    *(
        stored("RFC 9110, 15.1", f"{status} is heuristically cacheable", f"Last-Modified: {date(-86400)}", status=status, last_status=status)
        for status in (203, 300, 301, 308, 404, 405, 410, 414, 451, 501)
    ),
    *(
        fetched_again("RFC 9110, 15.1", f"{status} is not heuristically cacheable", f"Last-Modified: {date(-86400)}", status=status, last_status=status)
        for status in (302, 307, 400, 403, 500)
    ),
    *(
        fetched_again("3", f"status {status} is request-specific and is not stored", FRESH, status=status, last_status=status)
        for status in (401, 412, 417, 421, 428, 429, 431, 511)
    ),
    *(
        stored("3.1", f"{name} is not stored", FRESH, f"{name}: secret", fields={name: None})
        for name in ("Proxy-Authenticate", "Proxy-Authentication-Info", "Proxy-Authorization")
    ),
    fetched_again("3.3", "partial content is not stored", FRESH, "Content-Range: bytes 0-3/9", status=206, last_status=206),
    # --- 3.5: Authorization ---
    fetched_again("3.5", "a shared cache must not use a response to a request with Authorization", FRESH, requests=[AUTH, AUTH]),
    fetched_again("3.5", "an authorized response is not reused for anonymous requests", FRESH, requests=[AUTH, {}]),
    stored("3.5", "public allows storing an authorized response", "Cache-Control: public, max-age=100", requests=[AUTH, AUTH]),
    stored("3.5", "s-maxage allows storing an authorized response", "Cache-Control: s-maxage=100", requests=[AUTH, AUTH]),
    stored("3.5", "must-revalidate allows storing an authorized response", "Cache-Control: must-revalidate, max-age=100", requests=[AUTH, AUTH]),
    stored("3.5", "an anonymous response is reused for an authorized request", FRESH, requests=[{}, AUTH]),
    # --- 4.2.1: lifetime ---
    stored("4.2.1", "s-maxage wins over max-age", "Cache-Control: max-age=0, s-maxage=100"),
    fetched_again("4.2.1", "s-maxage wins, also when it is shorter", "Cache-Control: s-maxage=0, max-age=100", 'ETag: "x"'),
    stored("4.2.1", "max-age wins over Expires", FRESH, f"Expires: {date(-100)}"),
    fetched_again("4.2.1", "max-age wins, also when it is shorter", "Cache-Control: max-age=0", f"Expires: {date(100)}", 'ETag: "x"'),
    stored("4.2.1", "Expires minus Date", f"Date: {date(-10)}", f"Expires: {date(90)}"),
    fetched_again("4.2.1", "Expires in the past", f"Date: {date(0)}", f"Expires: {date(-1)}", 'ETag: "x"'),
    fetched_again("4.2.1", "Expires that equals Date", f"Date: {date(0)}", f"Expires: {date(0)}", 'ETag: "x"'),
    fetched_again("4.2.1", "a directive twice with different values: considered stale", "Cache-Control: max-age=100, max-age=200", 'ETag: "x"'),
    stored("4.2.1", "a directive repeated with the same value is valid", "Cache-Control: max-age=100, max-age=100"),
    fetched_again("4.2.1", "non-numeric max-age is stale", "Cache-Control: max-age=abc", 'ETag: "x"'),
    fetched_again("4.2.1", "negative max-age is stale", "Cache-Control: max-age=-100", 'ETag: "x"'),
    fetched_again("4.2.1", "fractional max-age is stale", "Cache-Control: max-age=100.5", 'ETag: "x"'),
    fetched_again("4.2.1", "max-age without a value is stale", "Cache-Control: max-age", 'ETag: "x"'),
    stored("1.2.2", "an overflow counts as 2^31", "Cache-Control: max-age=99999999999999999999"),
    stored("5.2", "a quoted value is accepted", 'Cache-Control: max-age="100"'),
    stored("5.2", "directive names are case-insensitive", "cache-control: MAX-AGE=100"),
    stored("5.2", "several fields are one list", "Cache-Control: public", "Cache-Control: max-age=100"),
    stored("5.2", "unknown directives are ignored", 'Cache-Control: x-new="a, no-store", max-age=100'),
    stored("5.2", "whitespace around directives is ignored", "Cache-Control:   public ,\tmax-age=100  "),
    fetched_again("5.2", "a directive inside quotes is ignored", 'Cache-Control: x="max-age=100"'),
    *(
        fetched_again("5.3", f"{text} is invalid", f"Expires: {text} GMT")
        for text in ("Sun, 29 Feb 2099 00:00:00", "123, 01 Feb 2099 00:00:00", "Sun, 01 Feb 2099  0: 0: 0")
    ),
    stored("5.3", "a leap second on a leap day is valid", "Expires: Wed, 29 Feb 2096 23:59:60 GMT"),
    fetched_again("5.3", "an invalid Expires is in the past", "Expires: 0", 'ETag: "x"'),
    fetched_again("5.3", "conflicting Expires headers are stale", f"Expires: {date(100)}", "Expires: -1", 'ETag: "x"'),
    # --- 4.2.2: heuristics ---
    stored("4.2.2", "a tenth of the time since Last-Modified", f"Last-Modified: {date(-1000)}", "Age: 50"),
    fetched_again("4.2.2", "stale after the heuristic lifetime", f"Last-Modified: {date(-1000)}", "Age: 150"),
    fetched_again("4.2.2", "no heuristic when there is an explicit time", f"Last-Modified: {date(-100000)}", f"Expires: {date(-1)}"),
    fetched_again("4.2.2", "a future Last-Modified gives no heuristic lifetime", f"Last-Modified: {date(1000)}"),
    # --- 4.2.3: age ---
    stored("4.2.3", "Age counts", FRESH, "Age: 90"),
    fetched_again("4.2.3", "Age beyond the lifetime", FRESH, "Age: 100", 'ETag: "x"'),
    fetched_again("4.2.3", "an old Date counts as age", FRESH, f"Date: {date(-101)}", 'ETag: "x"'),
    stored("4.2.3", "a future Date adds no age", FRESH, f"Date: {date(50)}"),
    fetched_again("4.2.3", "the larger of Age and Date", FRESH, "Age: 5", f"Date: {date(-101)}", 'ETag: "x"'),
    stored("5.1", "a non-numeric Age is ignored", FRESH, "Age: old"),
    fetched_again("5.1", "the first member of Age applies (G24)", FRESH, "Age: 7200, 0"),
    fetched_again("5.1", "an empty member of Age is skipped", FRESH, "Age: , 7200"),
    stored("5.1", "later members of Age are discarded", FRESH, "Age: 0, 7200", "Age: 7200"),
    stored("4.2", "dates are case-insensitive", "Expires: THU, 18 AUG 2095 02:01:18 gmt"),
    # --- 5.2.2: response directives ---
    fetched_again("5.2.2.4", "no-cache: not without validation", "Cache-Control: no-cache, max-age=100", 'ETag: "x"'),
    fetched_again("5.2.2.4", "qualified no-cache applies to the whole response", 'Cache-Control: no-cache="x-a", max-age=100', 'ETag: "x"'),
    fetched_again("5.2.2.5", "no-store", "Cache-Control: no-store, max-age=100"),
    fetched_again("5.2.2.5", "no-store in a second field", FRESH, "Cache-Control: no-store"),
    fetched_again("5.2.2.7", "private", "Cache-Control: private, max-age=100"),
    fetched_again("5.2.2.7", "private before a semicolon", "Cache-Control: s-maxage=100, private; max-age=100"),
    fetched_again("5.2.2.5", "no-store after a semicolon", "Cache-Control: max-age=100, must-revalidate; no-store"),
    fetched_again("5.2.2.7", "private after a space", "Cache-Control: max-age=100, must-revalidate private"),
    fetched_again("5.2.2.7", "private after a quoted value", 'Cache-Control: max-age=100, x="y"; private'),
    fetched_again("5.2.2.7", "private after an unclosed quote", 'Cache-Control: max-age=100, x="y,private'),
    fetched_again("5.2.2.7", "private in quotes", 'Cache-Control: max-age=100, "private"'),
    fetched_again("5.2.2.7", "private in single quotes", "Cache-Control: max-age=100, 'private'"),
    fetched_again("5.2.2.5", "no-store with a period", "Cache-Control: max-age=100, no-store."),
    fetched_again("5.2.2.7", "private between mismatched quotes", 'Cache-Control: max-age=100, a="x, private, b="y"'),
    stored("5.2", "an escaped quote in a quoted value", 'Cache-Control: max-age=100, x="y\\" private"'),
    stored("5.2", "separators in a quoted value", 'Cache-Control: max-age=100, x="y; z, private"'),
    fetched_again("4.1", "Vary separated by a space", FRESH, "Vary: Accept Cookie"),
    fetched_again("4.1", "Vary separated by a semicolon", FRESH, "Vary: Accept;Cookie"),
    fetched_again("5.2.2.7", "qualified private applies to the whole response", 'Cache-Control: private="x-a", max-age=100'),
    stored("5.2.2.3", "must-understand overrides no-store for a status that is understood", "Cache-Control: must-understand, no-store, max-age=100"),
    fetched_again("5.2.2.3", "must-understand forbids storing an unknown status", "Cache-Control: must-understand, max-age=100", status=299, last_status=299),
    stored("5.2.2.3", "a temporary redirect is understood", "Cache-Control: must-understand, no-store, max-age=100", status=307, last_status=307),
    stored("5.2.2.9", "public", "Cache-Control: public, max-age=100"),
    stored("5.2.2.6", "no-transform allows storing", "Cache-Control: no-transform, max-age=100"),
    # --- 5.2.1: request directives ---
    fetched_again("5.2.1.4", "no-cache: not without validation", FRESH, requests=[{}, {"Cache-Control": "no-cache"}]),
    fetched_again("5.2.1.5", "no-store: the response is not stored", FRESH, requests=[{"Cache-Control": "no-store"}, {}]),
    stored("5.2.1.5", "no-store: a stored response may be used", FRESH, requests=[{}, {"Cache-Control": "no-store"}]),
    fetched_again("5.2.1.1", "the entry is older than max-age", FRESH, "Age: 50", requests=[{}, {"Cache-Control": "max-age=40"}]),
    stored("5.2.1.1", "the entry is younger than max-age", FRESH, "Age: 50", requests=[{}, {"Cache-Control": "max-age=90"}]),
    fetched_again("5.2.1.1", "max-age=0", FRESH, "Age: 1", requests=[{}, {"Cache-Control": "max-age=0"}]),
    fetched_again("5.2.1.1", "max-stale does not lift max-age", FRESH, "Age: 50", requests=[{}, {"Cache-Control": "max-age=40, max-stale"}]),
    fetched_again("5.2.1.1", "max-age rules out a stale response", FRESH + ", stale-while-revalidate=900", "Age: 150", requests=[{}, {"Cache-Control": "max-age=900"}], fields={"Cache-Status": "fastcore; fwd=stale*"}),
    fetched_again("5.2.1.5", "no-store does not displace a stale entry", FRESH, "Age: 150", 'ETag: "x"', requests=[{}, {"Cache-Control": "no-store"}, {"Cache-Control": "max-stale"}]),
    stored("5.2.1.5", "no-store does not start a refresh", FRESH + ", stale-while-revalidate=900", "Age: 150", requests=[{}, {"Cache-Control": "no-store"}]),
    fetched_again("5.2.1.3", "min-fresh that is not met", FRESH, "Age: 50", requests=[{}, {"Cache-Control": "min-fresh=60"}]),
    stored("5.2.1.3", "min-fresh that is met", FRESH, "Age: 50", requests=[{}, {"Cache-Control": "min-fresh=30"}]),
    stored("5.2.1.2", "staleness within max-stale", FRESH, "Age: 150", 'ETag: "x"', requests=[{}, {"Cache-Control": "max-stale=100"}]),
    fetched_again("5.2.1.2", "staleness beyond max-stale", FRESH, "Age: 250", 'ETag: "x"', requests=[{}, {"Cache-Control": "max-stale=100"}]),
    stored("5.2.1.2", "max-stale without a value: any", FRESH, "Age: 250", 'ETag: "x"', requests=[{}, {"Cache-Control": "max-stale"}]),
    *(
        fetched_again("4.2.4", f"{directive} forbids stale responses", f"Cache-Control: {directive}", "Age: 150", 'ETag: "x"', requests=[{}, {"Cache-Control": "max-stale"}])
        for directive in ("max-age=100, must-revalidate", "max-age=100, proxy-revalidate", "s-maxage=100", "max-age=100, no-cache")
    ),
    Case("5.2.1.7", "only-if-cached: 504 when nothing is stored", [FRESH], requests=[{"Cache-Control": "only-if-cached"}], fetched=0, last_status=504),
    stored("5.2.1.7", "only-if-cached returns a fresh entry", FRESH, requests=[{}, {"Cache-Control": "only-if-cached"}]),
    stored("5.2.1.7", "only-if-cached: 504 when the entry needs validation", FRESH, "Age: 150", 'ETag: "x"', requests=[{}, {"Cache-Control": "only-if-cached"}], last_status=504),
    stored("5.2.1.7", "only-if-cached does not start a refresh", "Cache-Control: max-age=10, stale-while-revalidate=100", "Age: 20", requests=[{}, {"Cache-Control": "only-if-cached"}]),
    fetched_again("5.4", "Pragma: no-cache where there is no Cache-Control", FRESH, requests=[{}, {"Pragma": "no-cache"}]),
    stored("5.4", "Pragma is ignored if Cache-Control is present", FRESH, requests=[{}, {"Pragma": "no-cache", "Cache-Control": "max-age=99"}]),
    # --- 4.1: Vary ---
    stored("4.1", "the fields Vary names match", FRESH, "Vary: X-A", requests=[{"X-A": "1"}, {"X-A": "1"}]),
    fetched_again("4.1", "a header named in Vary differs", FRESH, "Vary: X-A", requests=[{"X-A": "1"}, {"X-A": "2"}]),
    fetched_again("4.1", "absent matches absent only", FRESH, "Vary: X-A", requests=[{}, {"X-A": "1"}]),
    fetched_again("4.1", "absent is not empty", FRESH, "Vary: X-A", requests=[{}, {"X-A": ""}]),
    fetched_again("4.1", "Vary: * never matches", FRESH, "Vary: *"),
    fetched_again("4.1", "* in a Vary list never matches", FRESH, "Vary: X-A, *"),
    stored("4.1", "header names are case-insensitive", FRESH, "vary: x-a", requests=[{"X-A": "1"}, {"x-A": "1"}]),
    stored("4.1", "other fields do not matter", FRESH, "Vary: X-A", requests=[{"X-B": "1"}, {"X-B": "2"}]),
    fetched_again("4.1", "every field that is named must match", FRESH, "Vary: X-A", "Vary: X-B", requests=[{"X-A": "1", "X-B": "1"}, {"X-A": "1", "X-B": "2"}]),
    # --- 4.3: validation by the client ---
    stored("4.3.2", "If-None-Match that matches", FRESH, 'ETag: "x"', requests=[{}, {"If-None-Match": '"x"'}], last_status=304),
    stored("4.3.2", "a list of tags", FRESH, 'ETag: "x"', requests=[{}, {"If-None-Match": '"a", "x"'}], last_status=304),
    stored("RFC 9110, 13.1.2", "the comparison is weak", FRESH, 'ETag: W/"x"', requests=[{}, {"If-None-Match": '"x"'}], last_status=304),
    stored("RFC 9110, 13.1.2", "* matches any stored response", FRESH, 'ETag: "x"', requests=[{}, {"If-None-Match": "*"}], last_status=304),
    stored("4.3.2", "If-None-Match that does not match", FRESH, 'ETag: "x"', requests=[{}, {"If-None-Match": '"y"'}]),
    stored("4.3.2", "If-Modified-Since not before Last-Modified", FRESH, f"Last-Modified: {date(-100)}", requests=[{}, {"If-Modified-Since": date(-100)}], last_status=304),
    stored("4.3.2", "Date stands in for Last-Modified", FRESH, f"Date: {date(-9)}", requests=[{}, {"If-Modified-Since": date(-9)}], last_status=304),
    stored("4.3.2", "If-Modified-Since before Date", FRESH, f"Date: {date(-9)}", requests=[{}, {"If-Modified-Since": date(-10)}]),
    stored("4.3.2", "If-Modified-Since before Last-Modified", FRESH, f"Last-Modified: {date(-100)}", requests=[{}, {"If-Modified-Since": date(-101)}]),
    stored("RFC 9110, 13.1.3", "If-None-Match overrides If-Modified-Since", FRESH, 'ETag: "x"', f"Last-Modified: {date(-100)}", requests=[{}, {"If-None-Match": '"y"', "If-Modified-Since": date(0)}]),
    stored("RFC 9110, 13.1.3", "an invalid If-Modified-Since is ignored", FRESH, f"Last-Modified: {date(-100)}", requests=[{}, {"If-Modified-Since": "yesterday"}]),
    fetched_again("5.3", "the year 70 is 1970", "Expires: Thu, 01-Jan-70 00:00:01 GMT"),
    stored("5.3", "the year 69 is 2069", "Expires: Tuesday, 01-Jan-69 00:00:01 GMT"),
    stored("RFC 9110, 5.6.7", "dates in the form of RFC 850", FRESH, "Last-Modified: Sunday, 06-Nov-94 08:49:37 GMT", requests=[{}, {"If-Modified-Since": "Sun, 06 Nov 1994 08:49:37 GMT"}], last_status=304),
    stored("RFC 9110, 5.6.7", "dates in asctime format", FRESH, "Last-Modified: Sun Nov  6 08:49:37 1994", requests=[{}, {"If-Modified-Since": "Sun, 06 Nov 1994 08:49:37 GMT"}], last_status=304),
    stored("RFC 9110, 15.4.5", "304 has the fields a cache needs", FRESH, 'ETag: "x"', "Content-Type: text/plain", requests=[{}, {"If-None-Match": '"x"'}], last_status=304, fields={"ETag": '"x"', "Cache-Control": "max-age=100", "Content-Type": None}),
    # --- RFC 9110, 14: ranges ---
    stored("RFC 9110, 14.2", "a range of a stored body", FRESH, requests=[{}, {"Range": "bytes=1-2"}], last_status=206, fields={"Content-Range": "bytes 1-2/4", "Content-Length": "2"}),
    stored("RFC 9110, 14.1.2", "an open-ended range", FRESH, requests=[{}, {"Range": "bytes=2-"}], last_status=206, fields={"Content-Range": "bytes 2-3/4"}),
    stored("RFC 9110, 14.1.2", "a suffix range", FRESH, requests=[{}, {"Range": "bytes=-3"}], last_status=206, fields={"Content-Range": "bytes 1-3/4"}),
    stored("RFC 9110, 14.1.2", "a suffix range longer than the body", FRESH, requests=[{}, {"Range": "bytes=-99"}], last_status=206, fields={"Content-Range": "bytes 0-3/4"}),
    stored("RFC 9110, 14.1.2", "a range that ends after the body", FRESH, requests=[{}, {"Range": "bytes=1-99"}], last_status=206, fields={"Content-Range": "bytes 1-3/4"}),
    stored("RFC 9110, 15.5.17", "a range that starts after the body", FRESH, requests=[{}, {"Range": "bytes=4-"}], last_status=416, fields={"Content-Range": "bytes */4"}),
    stored("RFC 9110, 15.5.17", "a 416 has neither the lifetime nor the coding of the entry", FRESH, f"CDN-{FRESH}", f"Expires: {date(100)}", "Content-Encoding: gzip", requests=[{}, {"Range": "bytes=4-", "Accept-Encoding": "gzip"}], last_status=416, fields=dict.fromkeys(("Cache-Control", "CDN-Cache-Control", "Expires", "Content-Encoding"))),
    stored("RFC 9110, 14.2", "several ranges may be ignored", FRESH, requests=[{}, {"Range": "bytes=0-1,2-3"}]),
    stored("RFC 9110, 14.2", "another unit is ignored", FRESH, requests=[{}, {"Range": "lines=0-1"}]),
    stored("RFC 9110, 14.1.1", "a reversed range is ignored", FRESH, requests=[{}, {"Range": "bytes=3-1"}]),
    stored("RFC 9110, 13.1.5", "a matching If-Range returns the range", FRESH, 'ETag: "x"', requests=[{}, {"Range": "bytes=0-0", "If-Range": '"x"'}], last_status=206),
    stored("RFC 9110, 13.1.5", "a mismatching If-Range returns the whole body", FRESH, 'ETag: "x"', requests=[{}, {"Range": "bytes=0-0", "If-Range": '"y"'}]),
    stored("RFC 9110, 13.1.5", "a date that starts with W is not a weak tag", FRESH, "Last-Modified: Wed, 03 Jan 2024 00:00:00 GMT", requests=[{}, {"Range": "bytes=0-0", "If-Range": "Wed, 03 Jan 2024 00:00:00 GMT"}], last_status=206),
    stored("RFC 9110, 13.1.5", "a weak tag never matches If-Range", FRESH, 'ETag: W/"x"', requests=[{}, {"Range": "bytes=0-0", "If-Range": 'W/"x"'}]),
    stored("RFC 9110, 13.2.2", "If-None-Match comes before Range", FRESH, 'ETag: "x"', requests=[{}, {"Range": "bytes=0-0", "If-None-Match": '"x"'}], last_status=304),
    # --- 4, 5.1: responses from the cache ---
    stored("4", "HEAD is served from a stored GET", FRESH, requests=[{}, {":method": "HEAD"}], fields={"Content-Length": "4"}),
    fetched_again("4", "a response to HEAD is not stored", FRESH, requests=[{":method": "HEAD"}, {}]),
    stored("4", "Age is generated", FRESH, "Age: 42", fields={"Cache-Control": "max-age=100"}),
    fetched_again("4", "a query makes another URI", FRESH, requests=[{}, {":query": "?x=1"}]),
    stored("7.3", "a response with Set-Cookie is not shared", FRESH, "Set-Cookie: a=b", fetched=2),
    # --- RFC 9213 ---
    stored("RFC 9213, 2.2", "CDN-Cache-Control wins over Cache-Control", "Cache-Control: no-store", "CDN-Cache-Control: max-age=100"),
    fetched_again("RFC 9213, 2.2", "CDN-Cache-Control can forbid storing", FRESH, "CDN-Cache-Control: no-store"),
    stored("RFC 9213, 2.2", "CDN-Cache-Control wins over Expires", f"Expires: {date(-5)}", "CDN-Cache-Control: max-age=100"),
    stored("RFC 9213, 2.1", "an invalid CDN-Cache-Control is ignored", FRESH, "CDN-Cache-Control: max-age=x"),
    # --- RFC 5861 ---
    fetched_again("RFC 5861, 3", "the first request after expiry refreshes the entry", "Cache-Control: max-age=10, stale-while-revalidate=100", "Age: 20"),
    fetched_again("RFC 5861, 3", "revalidated after the stale-while-revalidate window", "Cache-Control: max-age=10, stale-while-revalidate=10", "Age: 30", 'ETag: "x"'),
    # --- RFC 9211 ---
    stored("RFC 9211, 2.2", "a hit", FRESH, fields={"Cache-Status": "fastcore; hit; ttl=*"}),
    Case("RFC 9211, 2.3", "fwd=uri-miss and stored", [FRESH], requests=[{}], fields={"Cache-Status": "fastcore; fwd=uri-miss; stored"}),
    fetched_again("RFC 9211, 2.3", "fwd=vary-miss", FRESH, "Vary: X-A", requests=[{"X-A": "1"}, {"X-A": "2"}], fields={"Cache-Status": "fastcore; fwd=vary-miss; stored"}),
    fetched_again("RFC 9211, 2.3", "fwd=request", FRESH, requests=[{}, {"Cache-Control": "no-cache"}], fields={"Cache-Status": "fastcore; fwd=request; *"}),
    fetched_again("RFC 9211, 2.3", "fwd=stale, with the status", FRESH, "Age: 100", 'ETag: "x"', fields={"Cache-Status": "fastcore; fwd=stale; fwd-status=200; stored"}),
    fetched_again("RFC 9211, 2.3", "fwd=method", FRESH, method="DELETE", fields={"Cache-Status": "fastcore; fwd=method"}),
]  # fmt: skip


@pytest.fixture(scope="module")
def origin() -> Iterator[tuple[RawUpstream, dict[str, bytes], list[str]]]:
    responses: dict[str, bytes] = {}
    requested_paths: list[str] = []

    def serve(wire: Wire) -> None:
        while True:
            request = wire.read_request()
            path = request.target.partition("?")[0]
            requested_paths.append(path)
            response = responses[path]
            wire.send(response if not request.start.startswith("HEAD") else response[: response.index(b"\r\n\r\n") + 4])

    upstream = RawUpstream().serve(serve)
    yield upstream, responses, requested_paths
    upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], origin: Any) -> Gateway:
    return start_shared_gateway(
        f'upstreams: {{u: {{targets: ["{origin[0].address}"]}}}}\n'
        f"routes: [{{path: /, upstream: u, cache: {{heuristic_max: 1d}}}}]\n"
    )


def fetch(gateway: Gateway, path: str, method: str, fields: dict[str, str]) -> Message:
    method = fields.get(":method", method)
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items() if name[0] != ":")
    length = "Content-Length: 0\r\n" if method in ("PUT", "DELETE") else ""
    with gateway.connect() as wire:
        wire.send(f"{method} {path}{fields.get(':query', '')} HTTP/1.1\r\nHost: a\r\n{length}{lines}\r\n".encode())
        return wire.read_response(method)


def test_conformance_suite_has_at_least_150_cases() -> None:
    assert len(CASES) >= 150


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.section}: {case.description}")
def test_cache_passes_each_http_caching_rfc_conformance_case(gateway: Gateway, origin: Any, case: Case) -> None:
    _, responses, requested_paths = origin
    path = f"/{CASES.index(case)}"
    now = time()
    lines = expand_dates("".join(f"{line}\r\n" for line in case.response_headers), now)
    responses[path] = f"HTTP/1.1 {case.status} X\r\n{lines}Content-Length: 4\r\n\r\nbody".encode()
    for fields in case.requests:
        response = fetch(gateway, path, case.method, {name: expand_dates(value, now) for name, value in fields.items()})
    if "stale-while-revalidate" in lines:
        gateway.wait_idle()
    assert requested_paths.count(path) == case.fetched
    assert response.status == (case.last_status or 200)
    for name, expected in case.fields.items():
        actual = response[name]
        if expected and expected.endswith("*"):
            assert actual is not None
            assert actual.startswith(expected[:-1])
        else:
            assert actual == expected
