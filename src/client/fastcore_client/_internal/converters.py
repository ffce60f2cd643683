"""How each supported type is reduced to simpler values and rebuilt from them.

Objects are rebuilt from their state, as `copy.copy` does. Running a constructor or a validator a second time could
change the value.
"""

import copy
import dataclasses
import functools
import ipaddress
import sys
from base64 import b64decode, b64encode
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Mapping
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from inspect import ismemberdescriptor
from pathlib import Path, PosixPath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

DEFAULT_FACTORIES = {"none": None, **{cls.__name__: cls for cls in (list, dict, set, int, float, str, bool)}}


class Converter(NamedTuple):
    """Converts one type: `dump` reduces an instance to encodable state, and `load` rebuilds it from that state."""

    name: str
    cls: type
    dump: Callable[[Any], Any]
    load: Callable[[Any], Any]
    secret: bool = False


class UnsupportedValueError(ValueError):
    """A value cannot be encoded or decoded. The message never contains the value, so it is safe to log."""


def _dump_bytes(value: bytes) -> str:
    return b64encode(value).decode()


def _dump_datetime(value: datetime | time) -> Any:
    """Encode a datetime or time as ISO 8601 text, or as [text, tzinfo, fold] if text alone would be lossy."""
    zone = value.tzinfo
    is_named_zone = isinstance(zone, ZoneInfo) and zone.key
    if zone is not None and type(zone) is not timezone and not is_named_zone:
        # Other zones, such as those of pytz and dateutil, are reduced to their offset at this moment.
        offset = value.utcoffset()
        zone = None if offset is None else timezone(offset)
        value = value.replace(tzinfo=zone)
    # The text can hold an offset, but no name. `_dump_timezone` returns one item for a zone without a custom name.
    text_keeps_zone = zone is None or (type(zone) is timezone and len(_dump_timezone(zone)) == 1)
    # The text also lacks `fold`, and is not used for an offset with a fraction of a second.
    if text_keeps_zone and not value.fold and not (value.utcoffset() or timedelta()).microseconds:
        return value.isoformat()
    return [value.replace(tzinfo=None).isoformat(), zone, value.fold]


def _load_datetime(cls: Any, state: Any) -> Any:
    if isinstance(state, str):
        return cls.fromisoformat(state)
    text, zone, fold = state
    return cls.fromisoformat(text).replace(tzinfo=zone, fold=fold)


def _dump_timezone(zone: timezone) -> list[Any]:
    offset = zone.utcoffset(None)
    name = zone.tzname(None)
    default_name = timezone(offset).tzname(None)
    return [offset] if name == default_name else [offset, name]


def _dump_zone_info(zone: ZoneInfo) -> str:
    if zone.key is None:
        raise UnsupportedValueError(
            "a ZoneInfo must have a key such as 'Europe/Berlin'; create it by name, not from a file"
        )
    return zone.key


def _dump_defaultdict(value: defaultdict[Any, Any]) -> list[Any]:
    name = next(name for name, factory in DEFAULT_FACTORIES.items() if factory is value.default_factory)
    return [name, dict(value)]


def _builtin(cls: type, dump: Callable[[Any], Any], load: Callable[[Any], Any] | None = None) -> Converter:
    return Converter(cls.__name__, cls, dump, load or cls)


def _require(kind: type, state: Any) -> Any:
    """Return `state` if its type is `kind`. A tiny range or IP network can yield billions of items."""
    if type(state) is not kind:
        raise UnsupportedValueError(f"its encoded state must be a {kind.__name__}, not {type_name(type(state))}")
    return state


def _from_arguments(cls: type, dump: Callable[[Any], list[Any]]) -> Converter:
    return _builtin(cls, dump, lambda parts: cls(*_require(list, parts)))


def _collection(cls: type, kind: type) -> Converter:
    return _builtin(cls, kind, lambda items: cls(_require(kind, items)))


_ADDRESSES = [
    getattr(ipaddress, f"IPv{version}{kind}") for version in "46" for kind in ("Address", "Network", "Interface")
]
BUILTIN_CONVERTERS = [
    # int, float, str and dict need a converter only for values that JSON or MessagePack cannot represent, such as NaN.
    _builtin(int, hex, lambda text: int(text, 16)),
    _builtin(float, repr),
    _builtin(
        str, lambda text: text.encode("utf-8", "surrogatepass"), lambda data: data.decode("utf-8", "surrogatepass")
    ),
    _builtin(
        dict,
        lambda value: [list(pair) for pair in value.items()],
        lambda pairs: dict(_require(list, pair) for pair in pairs),
    ),
    *(_collection(cls, list) for cls in (tuple, set, frozenset)),
    *(
        _builtin(cls, str)
        for cls in (Decimal, UUID, PosixPath, WindowsPath, PurePosixPath, PureWindowsPath, *_ADDRESSES)
    ),
    _builtin(bytes, _dump_bytes, b64decode),
    # Decode through memoryview, which accepts only bytes-like data. Otherwise a crafted job could pass a huge integer,
    # and bytearray() would allocate that many bytes.
    _builtin(bytearray, bytes, lambda data: bytearray(memoryview(data))),
    _from_arguments(complex, lambda value: [value.real, value.imag]),
    _builtin(Fraction, lambda value: [value.numerator, value.denominator], lambda parts: Fraction(parts[0], parts[1])),
    _from_arguments(range, lambda value: [value.start, value.stop, value.step]),
    _builtin(date, date.isoformat, date.fromisoformat),
    *(_builtin(cls, _dump_datetime, functools.partial(_load_datetime, cls)) for cls in (datetime, time)),
    _from_arguments(timedelta, lambda value: [value.days, value.seconds, value.microseconds]),
    _from_arguments(timezone, _dump_timezone),
    _builtin(ZoneInfo, _dump_zone_info),
    *(_collection(cls, dict) for cls in (OrderedDict, Counter)),
    _builtin(
        defaultdict,
        _dump_defaultdict,
        lambda parts: defaultdict(DEFAULT_FACTORIES[parts[0]], _require(dict, parts[1])),
    ),
    _builtin(deque, lambda value: [list(value), value.maxlen], lambda parts: deque(_require(list, parts[0]), parts[1])),
    _builtin(msgspec.UnsetType, lambda _: None, lambda _: msgspec.UNSET),
]
BUILTIN_BY_CLASS = {converter.cls: converter for converter in BUILTIN_CONVERTERS}


@functools.cache
def secret_converters() -> list[Converter]:
    """Return the built-in converters for secrets. They are created lazily because importing pydantic is slow."""
    from pydantic import SecretBytes, SecretStr

    return [Converter(cls.__name__, cls, cls.get_secret_value, cls, secret=True) for cls in (SecretStr, SecretBytes)]


def type_name(cls: type) -> str:
    return cls.__qualname__ if cls.__module__ == "builtins" else f"{cls.__module__}.{cls.__qualname__}"


def tag_name(cls: type) -> str:
    """Return the `module:Class` name that identifies an application class in encoded jobs, in every process."""
    return f"{module_name(cls)}:{cls.__qualname__}"


def module_name(definition: Any) -> str:
    """Return the name under which other processes import the module that defines a class or function."""
    module: str = definition.__module__
    return _importable_name(module) if module in ("__main__", "__mp_main__") else module


def _importable_name(main: str) -> str:
    """Return the importable name of the script that runs as the module `main` ("__main__" or "__mp_main__")."""
    module = sys.modules.get(main)
    spec = getattr(module, "__spec__", None)
    if spec is not None:  # The program was started with `python -m`.
        return str(spec.name)
    file = getattr(module, "__file__", None)
    if file is None:
        return main
    path = Path(file).absolute()
    names = [path.stem]
    # Prepend the names of the packages that contain the script.
    for directory in path.parents:
        if not (directory / "__init__.py").exists():
            break
        names.insert(0, directory.name)
    return ".".join(names)


def derive_converter(cls: Any) -> Converter | None:
    """Return a converter for one of the application's classes, or None if its structure is not supported."""
    make_converter = functools.partial(Converter, tag_name(cls), cls)
    # A combination of flags has no single name, so a Flag is sent as its value, unlike other enums.
    if issubclass(cls, Flag):
        return make_converter(lambda member: member.value, cls)
    if issubclass(cls, Enum):
        return make_converter(_dump_member, cls.__members__.__getitem__)
    if issubclass(cls, str):
        return make_converter(_dump_string, functools.partial(_load_string, cls))
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return make_converter(_dump_named_tuple, functools.partial(_load_named_tuple, cls))
    if issubclass(cls, msgspec.Struct):
        return make_converter(_dump_struct, functools.partial(_load_struct, cls))
    # A dataclass is restored with `object.__new__`, which would bypass a `__new__` of its own.
    if dataclasses.is_dataclass(cls) and cls.__new__ is object.__new__:
        return make_converter(_dump_dataclass, functools.partial(_load_dataclass, cls))
    if "pydantic" in sys.modules:
        import pydantic
        import pydantic.networks

        if issubclass(cls, pydantic.BaseModel):
            return make_converter(_dump_model, functools.partial(_load_model, cls))
        if issubclass(cls, pydantic.SecretStr | pydantic.SecretBytes | pydantic.Secret):
            return make_converter(cls.get_secret_value, cls, secret=True)
        if cls.__module__ == pydantic.networks.__name__ and hasattr(cls, "unicode_string"):
            # Serialize pydantic's URL types, such as HttpUrl and PostgresDsn, as strings.
            return make_converter(str, cls)
    return None


def _dump_member(member: Enum) -> str:
    if type(member).__members__.get(member._name_) is not member:
        raise UnsupportedValueError("cannot serialize this enum value: it must be a declared member of its enum class")
    return member._name_


def _check_fields(received: Collection[str], fields: Collection[str], defaults: Collection[str]) -> None:
    """Raise UnsupportedValueError if the `received` field names of an encoded object do not fit its class.

    `fields` lists all fields of the class, and `defaults` lists those that may be omitted.
    """
    unknown = [name for name in received if name not in fields]
    if unknown:
        raise UnsupportedValueError(
            f"cannot decode the object, because its class has no field {unknown[0]!r} in this process; the producer "
            "and the worker must use compatible versions of the class"
        )
    missing = [name for name in fields if name not in received and name not in defaults]
    if missing:
        raise UnsupportedValueError(f"the required field {missing[0]!r} is missing from the encoded object")


def _other_attributes(value: Any, fields: Collection[str]) -> dict[str, Any]:
    """Return the instance attributes of `value`, except declared `fields`, dunder names and cached properties."""
    cls = type(value)
    slots = []
    for base in cls.__mro__:
        slots += [name for name, slot in vars(base).items() if ismemberdescriptor(slot)]
    attributes = {name: getattr(value, name) for name in slots if hasattr(value, name)}
    attributes |= getattr(value, "__dict__", {})
    others = {}
    for name, attribute in attributes.items():
        if name in fields or name.startswith("__"):
            continue
        if not isinstance(getattr(cls, name, None), functools.cached_property):
            others[name] = attribute
    return others


def _with_attributes(value: Any, fields: dict[str, Any]) -> dict[str, Any]:
    others = _other_attributes(value, fields)
    return {**fields, "__dict__": others} if others else fields


def _set_attributes(value: Any, attributes: Mapping[str, Any]) -> Any:
    """Set decoded attributes on `value`, even if its class is frozen, and return it. Dunder names are rejected."""
    for name, attribute in attributes.items():
        if name.startswith("__"):
            raise UnsupportedValueError(
                f"the attribute {name!r} must not be set by an encoded object, because its name starts with '__'"
            )
        object.__setattr__(value, name, attribute)
    return value


def _dump_string(value: str) -> Any:
    attributes = _other_attributes(value, ())
    return [str.__str__(value), attributes] if attributes else str.__str__(value)


def _load_string(cls: Any, state: Any) -> Any:
    text, attributes = (state, {}) if isinstance(state, str) else state
    return _set_attributes(str.__new__(cls, text), attributes)


def _dump_named_tuple(value: Any) -> dict[str, Any]:
    return _with_attributes(value, dict(zip(value._fields, value, strict=True)))


def _load_named_tuple(cls: Any, state: dict[str, Any]) -> Any:
    others = state.pop("__dict__", {})
    _check_fields(state, cls._fields, cls._field_defaults)
    fields = cls._field_defaults | state
    return _set_attributes(tuple.__new__(cls, [fields[name] for name in cls._fields]), others)


def _dump_struct(value: msgspec.Struct) -> dict[str, Any]:
    """Return the state of a Struct. If it has `__post_init__`, first check that a worker could rebuild it."""
    fields = msgspec.structs.asdict(value)
    if hasattr(value, "__post_init__"):
        try:
            _load_struct(type(value), fields)
        except Exception:
            raise UnsupportedValueError(
                "a worker would fail to decode this Struct: decoding runs __post_init__ again, so __post_init__ must "
                "accept the Struct's current field values"
            ) from None
    return _with_attributes(value, fields)


def _load_struct(cls: Any, state: dict[str, Any]) -> Any:
    """Restore a Struct from its encoded state, in which "__dict__" has the attributes that are not fields."""
    others = state.pop("__dict__", {})
    # All fields count as optional here, because the constructor itself reports a missing one.
    _check_fields(state, cls.__struct_fields__, defaults=cls.__struct_fields__)
    # The constructor gets a copy if __post_init__ could modify the values.
    arguments = copy.deepcopy(state) if hasattr(cls, "__post_init__") else state
    value = cls(**arguments)
    # Assign the decoded field values again, because the constructor ran __post_init__, which may have changed them.
    for name, field in state.items():
        msgspec.structs.force_setattr(value, name, field)
    if others:
        vars(value).update(_require(dict, others))
    return value


def _dump_dataclass(value: Any) -> dict[str, Any]:
    names = [field.name for field in dataclasses.fields(value)]
    return _with_attributes(value, {name: getattr(value, name) for name in names if hasattr(value, name)})


def _load_dataclass(cls: Any, state: dict[str, Any]) -> Any:
    """Restore a dataclass from its encoded state, without calling its `__init__`."""
    others = state.pop("__dict__", {})  # The attributes that are not fields.
    fields = {field.name: field for field in dataclasses.fields(cls)}
    for name, field in fields.items():
        if name not in state and field.default is not dataclasses.MISSING:
            state[name] = field.default
        elif name not in state and field.default_factory is not dataclasses.MISSING:
            state[name] = field.default_factory()
    _check_fields(state, fields, defaults=[name for name, field in fields.items() if not field.init])
    return _set_attributes(object.__new__(cls), state | others)


def _dump_model(model: Any) -> dict[str, Any]:
    """Return a pydantic model's fields by name, which bypasses aliases, serializers and `exclude`."""
    fields = type(model).model_fields
    state = {name: model.__dict__[name] for name in fields if name in model.__dict__}
    # The dunder keys carry the rest of pydantic's instance state, and are left out where `_load_model` can infer it.
    if model.model_fields_set != state.keys():
        state["__fields_set__"] = sorted(model.model_fields_set)
    if len(model.__dict__) > len(fields):
        others = _other_attributes(model, fields)
        if others:
            state["__dict__"] = others
    if model.__pydantic_extra__ is not None:
        state["__extra__"] = model.__pydantic_extra__
    if model.__pydantic_private__ is not None:
        state["__private__"] = model.__pydantic_private__
    return state


def _load_model(cls: Any, state: dict[str, Any]) -> Any:
    """Restore a pydantic model from its encoded state, without running its validators."""
    allows_extra = cls.model_config.get("extra") == "allow"
    extra = state.pop("__extra__", {} if allows_extra else None)
    private = state.pop("__private__", None)
    others = state.pop("__dict__", {})
    fields_set = state.pop("__fields_set__", None)
    fields = cls.model_fields
    _check_fields(state, fields, [name for name, field in fields.items() if not field.is_required()])
    values: dict[str, Any] = {}
    for name, field in fields.items():
        if name in state:
            values[name] = state[name]
        else:
            values[name] = field.get_default(call_default_factory=True, validated_data=values)
    model = cls.__new__(cls)
    object.__setattr__(model, "__dict__", values | others)
    given_fields = state if fields_set is None else _require(list, fields_set)
    object.__setattr__(model, "__pydantic_fields_set__", set(given_fields))
    # A RootModel defines the next two attributes as None on its class, so it needs only an actual private value.
    if not cls.__pydantic_root_model__:
        object.__setattr__(model, "__pydantic_extra__", extra)
    if not cls.__pydantic_root_model__ or private is not None:
        object.__setattr__(model, "__pydantic_private__", private)
    return model
