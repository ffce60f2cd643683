"""The base class and field validators for the settings models of all services."""

import ast
import difflib
import functools
import inspect
import itertools
import re
import textwrap
from collections.abc import Iterable, Iterator
from typing import Annotated, Any, ClassVar
from urllib.parse import SplitResult, urlsplit

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, GetJsonSchemaHandler

from fastcore_services.common.config.masking import MaskableModel
from fastcore_services.common.config.yaml_source import Path

# A validation error: the path of the setting, and the message.
Finding = tuple[Path, str]

# The error message for a secret setting whose YAML value is null.
NULL_SECRET = "has no value; remove the key, or quote a value that starts with # or &"  # noqa: S105

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


class Section(MaskableModel):
    """A mapping in a config file. It rejects unknown keys and is immutable."""

    # Most sections are only ever validated as part of another, so they need no validator of their own.
    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)

    # The keys of earlier releases, each with the advice that its error gives.
    REMOVED_KEYS: ClassVar[dict[str, str]] = {}

    @classmethod
    def __get_pydantic_json_schema__(cls, core_schema: Any, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        # Use each field's docstring as its description in the JSON Schema. pydantic's `use_attribute_docstrings` option
        # would do the same, but it parses the source code at every start-up.
        schema = handler(core_schema)
        properties = handler.resolve_ref_schema(schema).get("properties", {})
        sections = cls.__mro__[: cls.__mro__.index(Section)]
        for base in reversed(sections):  # A subclass comes later, so that its docstrings win.
            for name, text in _attribute_docstrings(base):
                if name not in cls.model_fields:
                    continue
                key = cls.model_fields[name].alias or name
                if key in properties:
                    properties[key]["description"] = text
        return schema

    # The gateway compares settings by their pickled bytes. Sets iterate in a different order in each process, so sort
    # the set of field names to make equal settings pickle identically. Unset fields are omitted, which makes a typical
    # route several times smaller, and lets all unpickled sections share their default values.
    def __getstate__(self) -> dict[Any, Any]:
        state = super().__getstate__()
        defaults = _defaults(type(self))
        given = state["__pydantic_fields_set__"]
        values = {name: value for name, value in self.__dict__.items() if name in given or value != defaults[name]}
        return {**state, "__dict__": values, "__pydantic_fields_set__": sorted(given)}

    def __setstate__(self, state: dict[Any, Any]) -> None:
        values = _defaults(type(self)) | state["__dict__"]
        given = set(state["__pydantic_fields_set__"])
        super().__setstate__({**state, "__dict__": values, "__pydantic_fields_set__": given})


@functools.cache
def _defaults(model: type[BaseModel]) -> dict[str, Any]:
    """Return each field's default. It is a marker that equals no value if the field is required or has a factory."""
    return {name: field.default for name, field in model.model_fields.items()}


def _attribute_docstrings(model: type[BaseModel]) -> Iterator[tuple[str, str]]:
    """Yield the name and docstring of each field that `model` itself declares with a docstring."""
    (definition,) = ast.parse(textwrap.dedent(inspect.getsource(model))).body
    assert isinstance(definition, ast.ClassDef)
    # A field's docstring is a string literal directly after its annotated assignment.
    for pair in itertools.pairwise(definition.body):
        match pair:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                if name in model.model_fields:
                    yield name, inspect.cleandoc(text)


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return an error message suffix that suggests the `known` word closest to `word`, or "" if none is close."""
    close = difflib.get_close_matches(word, known, 1)
    return f"; did you mean {close[0]}?" if close else ""


def listed(value: Any) -> Any:
    """Split a comma-separated string into a list. Return any other value unchanged."""
    return [part.strip() for part in value.split(",")] if isinstance(value, str) else value


def field_token(value: str) -> str:
    """Return `value` if it is an HTTP token, such as a header name. Raises ValueError otherwise."""
    if not _TOKEN.fullmatch(value):
        raise ValueError(
            f"{value!r} must be an HTTP token: letters, digits and !#$%&'*+-.^_`|~ (RFC 9110, section 5.6.2)"
        )
    return value


def short_for(key: str) -> BeforeValidator:
    """Return a validator that accepts a plain string as shorthand for the mapping `{key: string}`."""
    return BeforeValidator(lambda value: {key: value} if isinstance(value, str) else value)


def _plain_name(value: str) -> str:
    if not _NAME.fullmatch(value):
        raise ValueError(
            f"{value!r} is not a valid name: it must have 1 to 64 letters, digits, '_', '-' or '.', and start "
            "with a letter or digit"
        )
    return value


def check_url_syntax(url: str) -> None:
    """Raise ValueError if `url` has a character that must be percent-encoded, such as "/" or "@" in its password.

    URL parsers split a password at an unencoded delimiter, treat part of it as the host, port or path, and then leak
    that part in their error messages. The error raised here never includes the URL.
    """
    # The check below treats a misplaced "@" as a sign of an unencoded password. Strip the query values first, because
    # "@" is legal there.
    after_scheme = re.sub(r"(?<=[?&])(\w+=)[^&]*", r"\1", url.partition("://")[2])
    has_space_or_bad_escape = re.search(r"\s|%(?![0-9a-fA-F]{2})|%00", url)
    if has_space_or_bad_escape or re.search(r"[/?#@].*@", after_scheme):
        raise ValueError("the URL must percent-encode all spaces, and any of % @ / ? # in its user name or password")


def split_url(url: str) -> SplitResult:
    """Split `url` into its components.

    Raises:
        ValueError: The URL is invalid. The message does not include the URL, which may contain a password.
    """
    try:
        parts = urlsplit(url)
        # Reading the `port` attribute raises ValueError if the port is invalid.
        parts.port  # noqa: B018
    except ValueError:
        raise ValueError("the URL has an invalid host or port, or a password that is not percent-encoded") from None
    # Log masking treats spaces, control characters and quotes as the end of a URL, so it would reveal any secret that
    # follows one.
    if not url.isprintable() or " " in url or '"' in url.partition("?")[2]:
        raise ValueError("the URL contains a space, control character or double quote that must be percent-encoded")
    return parts


Name = Annotated[str, AfterValidator(_plain_name)]
FieldToken = Annotated[str, AfterValidator(field_token)]
Listed = BeforeValidator(listed)
AutoAsZero = BeforeValidator(lambda value: 0 if value == "auto" else value)
TrueAsDefaults = BeforeValidator(lambda value: {} if value is True else value)
