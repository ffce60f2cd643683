"""Tasks and types for the tests of argument encoding, and a comparison that is stricter than `==`."""

import asyncio
import dataclasses
import enum
import functools
from collections import deque
from collections.abc import Callable, Mapping
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID

import msgspec
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    PrivateAttr,
    RootModel,
    SecretBytes,
    SecretStr,
    field_serializer,
    field_validator,
)
from pydantic.alias_generators import to_camel

from fastcore_client import App

app = App()
T = TypeVar("T")


class Color(enum.Enum):
    RED = (1, "r")
    GREEN = "green"


class Level(enum.IntEnum):
    LOW = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Status(enum.StrEnum):
    OPEN = "open"


class Pair(NamedTuple):
    left: Any
    right: Any = None


@dataclasses.dataclass
class Box(Generic[T]):
    content: T
    wraps: int = 0

    def __post_init__(self) -> None:
        self.wraps += 1  # Running it again would change the value.
        self.label = f"wrapped {self.wraps} times"


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: float
    y: float = 0.0


class Reading(msgspec.Struct, rename="camel"):
    raw_value: Any
    notes: list[str] = []

    def __post_init__(self) -> None:
        self.notes.append("checked")


class Request(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, extra="allow")

    user_id: int
    dry_run: bool = Field(False, alias="dryRun")
    cents: int = 0
    internal: Any = Field(None, exclude=True)
    password: SecretStr | None = None
    callback: HttpUrl | None = None
    _trace: Any = PrivateAttr(None)

    @field_validator("cents")
    @classmethod
    def _to_cents(cls, amount: int) -> int:
        return amount * 100

    @field_serializer("user_id")
    def _hide(self, user_id: int) -> str:
        return "hidden"


class UrgentRequest(Request):
    level: Level = Level.LOW


class Tags(RootModel[set[str]]):
    pass


class Line(TypedDict):
    price: Decimal
    note: NotRequired[str]


class Money:
    """A class that the SDK can encode only with explicit functions."""

    def __init__(self, amount: Decimal):
        self.amount = amount


for registered in (Color, Level, Access, Status, Pair, Box, Point, Reading, UrgentRequest, Request, Tags):
    app.register_type(registered)
app.register_type(Money, encode=lambda money: money.amount, decode=Money)


class Invoice(BaseModel):
    """Not registered: it is known only from annotations, as is the class of its field."""

    class Kind(enum.Enum):
        CREDIT = 1

    kind: Kind
    issued: datetime


def describe(value: Any) -> Any:
    """Return plain JSON that differs for values that differ in type, sign of zero, time zone or hidden state."""
    state: Any
    if isinstance(value, enum.Enum):
        state = repr(value)
    elif isinstance(value, SecretStr | SecretBytes):
        state = describe(value.get_secret_value())
    elif isinstance(value, BaseModel):
        state = describe([vars(value), value.model_fields_set, value.model_extra, value.__pydantic_private__])
    elif isinstance(value, msgspec.Struct):
        state = describe(msgspec.structs.asdict(value))
    elif isinstance(value, Box | Money):
        state = describe(vars(value))
    elif isinstance(value, Mapping):
        state = [[describe(key), describe(item)] for key, item in value.items()]
    elif isinstance(value, set | frozenset):
        state = sorted(map(describe, value), key=repr)
    elif isinstance(value, list | tuple | deque):
        state = [describe(item) for item in value]
    else:
        state = hex(value) if type(value) is int else ascii(value)
    details = (getattr(value, "maxlen", None), getattr(value, "default_factory", None))
    return [type(value).__qualname__, state, ascii(details), isinstance(value, datetime | time) and value.fold]


@app.task(track=True)
def echo(value, *, keyword=None):  # type: ignore[no-untyped-def]
    """Return the arguments, and a description of them that shows what arrived."""
    return value, keyword, describe([value, keyword])


@app.task(track=True)
def identity(value):  # type: ignore[no-untyped-def]
    return value


Annotated = (
    dict[UUID, list[Decimal | None]]
    | tuple[int, str]
    | list[Invoice | Request]
    | frozenset[bytes]
    | Line
    | Literal["all"]
    | float
    | UUID
    | str
)


@app.task(track=True)
def echo_annotated(value: Annotated, *, keyword: Annotated | None = None) -> tuple[Annotated, Annotated | None, Any]:
    return value, keyword, describe([value, keyword])


@app.task(track=True)
def double(price):  # type: ignore[no-untyped-def]
    return price * 2


@app.task(track=True, retry=0)
def log_in(request: Request, token: SecretStr, fail: bool = False) -> SecretStr:
    if fail:
        raise ValueError(f"cannot log in with {request!r} and {token}")
    return token


def logged(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


@app.task(track=True)
@logged
async def decorated_async(number: int) -> int:
    await asyncio.sleep(0)
    return number + 1
