"""Right and wrong values for every job option, derived from the declaration of the options."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

from fastcore_client._shared.job_options import Custom
from fastcore_services.tasks.core.job import InvalidJobError, read_job

OF_EACH_JSON_TYPE = [None, True, 1, 1.5, "x,y", "2100-01-01T00:00:00Z", ["x"], [1], {"x": 1}]


class Sample(NamedTuple):
    option: str
    value: Any
    is_valid: bool


def samples() -> list[Sample]:
    """Return values of each JSON type and on both sides of each bound, for each option and each of its parts."""
    declaration = inspect.type_info(Custom)
    assert isinstance(declaration, inspect.StructType)
    return [
        Sample(field.encode_name, value, _is_valid({field.encode_name: value}))
        for field in declaration.fields
        for value in (*OF_EACH_JSON_TYPE, *_near_bounds(field.type))
    ]


def _is_valid(custom: dict[str, Any]) -> bool:
    try:
        read_job(msgspec.json.encode({"jid": "a", "jobtype": "t", "args": [], "custom": custom}), 0)
    except InvalidJobError:
        return False
    return True


def _near_bounds(kind: inspect.Type) -> Iterator[Any]:
    """Yield values of about this type. The first one is valid."""
    match kind:
        case inspect.UnionType():
            for member in kind.types:
                yield from _near_bounds(member)
        case inspect.IntType() | inspect.FloatType():
            for bound in (kind.le, kind.ge, kind.gt, kind.lt):
                if bound is not None:
                    yield from (bound, bound - 1, bound + 1)
        case inspect.StrType():
            yield from ("x", "", "x y", "é")
            if kind.max_length is not None:
                yield from ("x" * kind.max_length, "x" * (kind.max_length + 1))
        case inspect.LiteralType():
            yield from kind.values
        case inspect.ListType() | inspect.VarTupleType():
            items = list(_near_bounds(kind.item_type))
            yield from ([items[0], item] for item in (*items, None))
            yield []
            if kind.max_length is not None:
                yield from (items[:1] * kind.max_length, items[:1] * (kind.max_length + 1))
        case inspect.StructType():
            yield from _objects(kind)
        case inspect.BoolType():
            yield False
        case inspect.NoneType():
            yield None
        case _:
            raise AssertionError(f"add values for {kind}")


def _objects(kind: inspect.StructType) -> Iterator[dict[str, Any]]:
    minimal = {field.encode_name: next(_near_bounds(field.type)) for field in kind.fields if field.required}
    if kind.tag_field is not None:
        minimal[kind.tag_field] = kind.tag
    yield minimal
    yield minimal | {"misspelt": 1}
    for name in minimal:
        yield {other: value for other, value in minimal.items() if other != name}
        yield minimal | {name: "unknown"}
    for field in kind.fields:
        for value in (None, "x", {}, *_near_bounds(field.type)):
            yield minimal | {field.encode_name: value}
