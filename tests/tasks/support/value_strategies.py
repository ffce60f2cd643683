"""Hypothesis strategies for everything that a task may take or return."""

from collections import Counter, OrderedDict, defaultdict, deque
from datetime import timedelta, timezone
from pathlib import Path, PureWindowsPath
from typing import Any
from zoneinfo import ZoneInfo

from hypothesis import strategies as st
from pydantic import SecretBytes, SecretStr

from tests.tasks.support import typed_jobs as jobs

TEXT = st.text(st.characters() | st.sampled_from('\0\ud800\udfff\n\\"'), max_size=6) | st.sampled_from(
    ["$fastcore", "value", "tuple", "__dict__", "$fastcore-secret:AAAA", "2026-01-01"]
)
OFFSETS = st.timedeltas(-timedelta(hours=23), timedelta(hours=23))
ZONES = (
    st.none()
    | st.sampled_from(["UTC", "Europe/Berlin", "Australia/Lord_Howe"]).map(ZoneInfo)
    | st.builds(timezone, OFFSETS)
    | st.builds(timezone, OFFSETS, st.just("named"))
)
DATETIMES = st.datetimes(timezones=ZONES)
DECIMALS = st.decimals().filter(lambda number: not number.is_snan())
HASHABLE = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.sampled_from([2**53 + 1, 2**63, 2**64, -(2**63) - 1, 10**299, 10**400]),
    st.floats(),
    st.sampled_from([-0.0, 1.0, 1e22, float("nan"), float("-inf")]),
    TEXT,
    st.binary(max_size=6),
    DECIMALS,
    st.fractions(),
    st.complex_numbers(),
    st.uuids(),
    st.dates(),
    DATETIMES,
    st.times(timezones=ZONES),
    st.timedeltas(),
    st.ip_addresses(),
    st.sampled_from([Path("/a/b"), PureWindowsPath("c:/a"), range(1, 9, 2)]),
    st.sampled_from([*jobs.Color, *jobs.Level, *jobs.Status, jobs.Access(0), jobs.Access(3)]),
    st.builds(jobs.Point, st.floats()),
    st.builds(SecretStr, TEXT),
    st.builds(SecretBytes, st.binary(max_size=6)),
)
KEYS = st.recursive(HASHABLE, lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=2), max_leaves=3)


@st.composite
def requests(draw: st.DrawFn, values: st.SearchStrategy[Any]) -> jobs.Request:
    optional = {
        "dryRun": st.booleans(),
        "cents": st.integers(),
        "internal": values,
        "password": st.builds(SecretStr, TEXT),
        "callback": st.just("https://example.org/a?b=ü"),
        "extra_field": values,
    }
    fields = draw(st.fixed_dictionaries({"userId": st.integers()}, optional=optional))
    request = draw(st.sampled_from([jobs.Request, jobs.UrgentRequest]))(**fields)
    request._trace = draw(values)
    return request


def _containers(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    items = st.lists(inner, max_size=3)
    mappings = st.dictionaries(TEXT | KEYS, inner, max_size=3)
    return st.one_of(
        items,
        items.map(tuple),
        st.builds(deque, items, st.none() | st.just(5)),
        st.dictionaries(TEXT, inner, max_size=3),
        mappings,
        mappings.map(OrderedDict),
        st.builds(defaultdict, st.sampled_from([None, list]), mappings),
        st.fixed_dictionaries({"$fastcore": st.sampled_from(["tuple", "Decimal", "codec"]), "value": inner}),
        st.builds(jobs.Pair, inner, inner),
        st.builds(jobs.Box, inner),
        st.builds(jobs.Reading, inner),
        requests(inner),
    )


VALUES = st.recursive(
    KEYS
    | st.sets(KEYS, max_size=3)
    | st.lists(TEXT, max_size=3).map(Counter)
    | st.binary(max_size=6).map(bytearray)
    | st.builds(jobs.Money, DECIMALS)
    | st.builds(jobs.Tags, st.sets(st.text(max_size=2), max_size=2)),
    _containers,
    max_leaves=8,
)

ANNOTATED_VALUES = st.one_of(
    st.dictionaries(st.uuids(), st.lists(st.none() | DECIMALS, max_size=2), max_size=2),
    st.tuples(st.integers() | st.booleans(), TEXT),
    st.lists(
        st.builds(jobs.Invoice, kind=st.just(jobs.Invoice.Kind.CREDIT), issued=DATETIMES) | requests(KEYS), max_size=3
    ),
    st.frozensets(st.binary(max_size=3), max_size=2),
    st.fixed_dictionaries({"price": DECIMALS}, optional={"note": TEXT}),
    st.floats() | st.integers(),
    st.uuids(),
    st.uuids().map(str),
)
"""Values that match `typed_jobs.Annotated`."""
