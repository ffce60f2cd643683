"""Encoding of arguments and results, so that they arrive equal and with the same types.

An instance of an unknown subclass of a supported type arrives as that type.

A value that the format cannot represent is replaced by a type tag: `{"$fastcore": name, "value": state}` in JSON, and
extension type 1 with the contents `[name, state]` in MessagePack. PROTOCOL.md specifies both.
"""

import sys
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
from msgspec import msgpack

from fastcore_client._internal.converters import (
    BUILTIN_BY_CLASS,
    DEFAULT_FACTORIES,
    Converter,
    UnsupportedValueError,
    type_name,
)
from fastcore_client._internal.type_registry import TypeRegistry
from fastcore_client._internal.values import MAX_DEPTH, TAG, ValuePathError, is_plain
from fastcore_client._shared.masking import MASKED, SECRET_PREFIX
from fastcore_client._shared.requests import to_json

EXTENSION_TYPE = 1
CODEC_TAG = "codec"
"""The type name that marks a task result as serialized by a codec instead of as JSON.

Such a result is stored as {"$fastcore": "codec", "value": [codec name, Base64 text]}.
"""
JSON_INTEGERS = range(-(10**300), 10**300)  # The broker refuses numbers beyond the range of a double.
MSGPACK_INTEGERS = range(-(2**63), 2**64)
# These bypass a subclass's own `__str__` and the like, as the json module does.
_AS_JSON_TYPE: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    list: list,
    dict: lambda value: dict(value.items()),
}


class Codec(NamedTuple):
    """A pair of functions that convert job arguments or results to bytes and back, for example to encrypt them.

    Before `encode` is called, objects of the types that fastcore supports are converted to JSON values that record the
    original type. Objects of other types reach `encode` unchanged.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


MSGPACK = Codec(msgpack.encode, msgpack.decode)


def _explain(error: Exception) -> str:
    """Return a description of a serialization error that is safe to log.

    For a third-party exception, this is only its class name, because its message may quote a secret job argument.
    """
    return str(error) if isinstance(error, UnsupportedValueError) else type_name(type(error))


def _is_django_lazy_string(value: Any) -> bool:
    """Return whether `value` is a Django Promise, such as a lazy translation, without importing Django."""
    django_functional = sys.modules.get("django.utils.functional")
    promise_class = getattr(django_functional, "Promise", None)
    return promise_class is not None and isinstance(value, promise_class)


class Encoder:
    """Prepares one job's arguments, or one result, for sending to the broker.

    `encode` replaces Python objects such as sets with simple values that record their type and contents. If the task
    uses a codec instead of JSON, `pack` then turns those values into a string.
    """

    def __init__(self, types: TypeRegistry, codec: Codec | None = None):
        self._types = types
        self._codec = codec
        self._is_binary = codec is MSGPACK
        self._has_secrets = False
        self.has_tags = False
        """Whether `encode` has produced a type tag."""

    def encode(self, value: Any) -> Any:
        """Replace each object in `value` that JSON or the codec cannot represent, and return the result.

        For example, in JSON the set {1} becomes the dict {"$fastcore": "set", "value": [1]}. The result is still a
        Python value, not bytes or text. Raises ValuePathError if a part of `value` is not supported.
        """
        try:
            return value if is_plain(value) else self._encode(value, depth=0)
        except RecursionError:
            raise ValuePathError("the value is nested too deeply to serialize") from None

    def pack(self, encoded: Any) -> str:
        """Convert a value to bytes with the codec, and return them as Base64 text that can be embedded in JSON.

        `encoded` must come from `encode`, which replaces the objects that the codec cannot handle, such as sets. If it
        contains secrets, the text gets a prefix that makes the web console and the HTTP API mask it.
        """
        assert self._codec is not None
        text = b64encode(self._codec.encode(encoded)).decode()
        return SECRET_PREFIX + text if self._has_secrets else text

    def tag_packed(self, codec: str, encoded: Any) -> dict[str, Any]:
        """Pack a value like `pack`, into a type tag that names the codec for `Decoder`."""
        return {TAG: CODEC_TAG, "value": [codec, self.pack(encoded)]}

    def _encode(self, value: Any, depth: int) -> Any:
        """Encode one value that is nested `depth` levels deep, by the first rule that applies to its type."""
        cls = type(value)
        if cls is not list and cls is not dict and (is_plain(value) or self._is_native(value)):
            return value
        if depth >= MAX_DEPTH:
            raise ValuePathError(
                f"a task argument or result must not contain itself or be nested more than {MAX_DEPTH} levels deep"
            )
        if cls is list:
            items = []
            try:
                for item in value:
                    # Append one item at a time, so that after an error, len(items) is the index of the item that
                    # failed.
                    items.append(self._encode(item, depth + 1))  # noqa: PERF401
            except ValuePathError as error:
                raise error.inside(len(items)) from None
            return items
        if cls is dict:
            return self._encode_dict(value, depth)
        # An arbitrary factory cannot be sent, so such a defaultdict arrives as a plain dict.
        if isinstance(value, defaultdict) and value.default_factory not in DEFAULT_FACTORIES.values():
            return self._encode_dict(value, depth)
        converter = self._types.for_class(cls)
        if converter is not None:
            return self._encode_object(converter, value, depth)
        # An application's own codec may support further types, which then need no tag.
        if self._codec is not None and not self._is_binary and self._codec_preserves(self._codec, value):
            return value
        return self._encode_unknown(value, depth)

    def _encode_unknown(self, value: Any, depth: int) -> Any:
        """Encode an instance of an unregistered class as the supported type that it extends or stands for."""
        cls = type(value)
        for base in cls.__mro__:
            if base in _AS_JSON_TYPE:
                return self._encode(_AS_JSON_TYPE[base](value), depth)
            if (converter := BUILTIN_BY_CLASS.get(base)) is not None:
                return self._encode_object(converter, value, depth)
        if _is_django_lazy_string(value):
            return self._encode(str(value), depth)
        if hasattr(cls, "__json__"):  # Celery's serializer calls this method.
            # Unlike the conversions above, it can return another such object. Counting a level ends an endless chain.
            return self._encode(value.__json__(), depth + 1)
        raise ValuePathError(
            f"the type {type_name(cls)} is not supported in task arguments or results; register it with "
            "App.register_type. An enum, dataclass, named tuple, Struct or pydantic model is registered "
            "automatically if the task's annotations name it"
        )

    def _is_native(self, value: Any) -> bool:
        if type(value) is int:
            return value in (MSGPACK_INTEGERS if self._is_binary else JSON_INTEGERS)
        return self._is_binary and type(value) in (bytes, float)

    @staticmethod
    def _codec_preserves(codec: Codec, value: Any) -> bool:
        try:
            return type(codec.decode(codec.encode(value))) is type(value)
        except Exception:
            return False

    def _encode_dict(self, value: dict[Any, Any], depth: int) -> Any:
        """Encode a dict as a JSON object if its keys allow that, and otherwise as a tagged list of key-value pairs."""
        is_object = TAG not in value and all(type(key) is str and is_plain(key) for key in value)
        depth += 1 if is_object else 3  # A tagged list of pairs nests its items more deeply than an object does.
        pairs = []
        for key, item in value.items():
            try:
                pairs.append([self._encode(key, depth), self._encode(item, depth)])
            except ValuePathError as error:
                raise error.inside(key) from None
        if not is_object and all(type(key) is str and key != TAG for key, _ in pairs):
            # Keys that were instances of str subclasses have now become plain strings. Send the dict as a JSON object
            # after all, unless two of its keys have become equal.
            is_object = len(dict(pairs)) == len(pairs)
        return dict(pairs) if is_object else self._tag("dict", pairs)

    def _encode_object(self, converter: Converter, value: Any, depth: int) -> Any:
        """Return the type tag for `value`. A secret's state is packed into Base64 text with a prefix that masks it."""
        try:
            state = converter.dump(value)
        except Exception as error:
            raise ValuePathError(f"cannot encode this {type_name(converter.cls)} object: {_explain(error)}") from None
        if converter.secret:
            self._has_secrets = True
            try:
                text = to_json(Encoder(self._types)._encode(state, depth + 1))
            except ValuePathError as error:
                # Raise the error without the path to the invalid item, which would reveal dictionary keys inside the
                # secret value.
                raise ValuePathError(error.reason) from None
            return self._tag(converter.name, SECRET_PREFIX + b64encode(text).decode())
        state = self._encode(state, depth + 1)
        if converter.cls in (set, frozenset):
            # Sort the items, so that equal sets have identical encodings. The broker detects duplicate jobs (the
            # `unique_for` option) by comparing their encoded arguments.
            state.sort(key=repr)
        return self._tag(converter.name, state)

    def _tag(self, name: str, state: Any) -> Any:
        self.has_tags = True
        if self._is_binary:
            return msgpack.Ext(EXTENSION_TYPE, MSGPACK.encode([name, state]))
        return {TAG: name, "value": state}


class Decoder:
    """Restores the original Python objects in job arguments or a result that `Encoder` prepared for sending.

    The callable `find_codec` must return the codec with a given name, or raise ValueError.
    """

    def __init__(self, types: TypeRegistry, find_codec: Callable[[str], Codec]):
        self._types = types
        self._find_codec = find_codec
        self._saw_tags = False

    def decode(self, value: Any) -> tuple[Any, bool]:
        """Rebuild the Python objects in a value produced by `Encoder`.

        Returns (result, whether `value` contained type tags). A type tag stands in for an object that the format cannot
        represent, such as a datetime in JSON.

        Raises ValuePathError if a part of the value cannot be decoded.
        """
        self._saw_tags = False
        try:
            if is_plain(value):
                return value, False
            decoded = self._decode(value)  # This sets `_saw_tags` if it finds a tag.
            return decoded, self._saw_tags
        except RecursionError:
            raise ValuePathError("the value is nested too deeply to deserialize") from None

    def unpack(self, codec: str, text: str) -> Any:
        """Convert Base64 `text` to bytes, and parse them with the codec called `codec`. This reverses `Encoder.pack`.

        In the result, objects such as sets are still represented by their type name and contents. `decode` restores
        them.
        """
        return self._find_codec(codec).decode(_read_base64(text))

    def _decode(self, value: Any) -> Any:
        """Return `value` with each type tag in it, at any depth, replaced by the object that it stands for."""
        cls = type(value)
        if cls is msgpack.Ext:
            if value.code != EXTENSION_TYPE:
                raise ValuePathError(f"the encoded value has the unknown MessagePack extension type {value.code}")
            return self._decode_tag(MSGPACK.decode(value.data))
        if cls is dict and TAG in value:
            is_well_formed = value.keys() == {TAG, "value"}
            tag = [value[TAG], value["value"]] if is_well_formed else None  # None is rejected as malformed.
            return self._decode_tag(tag)
        if cls is not list and cls is not dict:
            return value
        restored = value.copy()
        items = enumerate(value) if cls is list else value.items()
        for key, item in items:
            try:
                restored[key] = self._decode(item)
            except ValuePathError as error:
                raise error.inside(key) from None
        return restored

    def _decode_tag(self, tag: Any) -> Any:
        """Restore the value that a tag of the form [type name, state] stands for. Raises ValuePathError."""
        if type(tag) is not list or len(tag) != 2 or type(tag[0]) is not str:
            raise ValuePathError(
                "the encoded value has a malformed type tag; a tag must consist of a type name and a value"
            )
        name, state = tag
        if name == CODEC_TAG:
            return self._decode(self.unpack(*state))
        converter = self._types.for_name(name)
        if converter is None:
            raise ValuePathError(
                f"cannot decode a value of type {name!r:.200}, because this process does not know that type; name the "
                "type in the task's annotations or pass it to App.register_type"
            )
        self._saw_tags = True
        try:
            if converter.secret:
                state = msgspec.json.decode(_read_base64(state))
            return converter.load(self._decode(state))
        except ValuePathError as error:
            if not converter.secret:
                raise
            reason = error.reason  # The path is left out, because it would reveal keys inside the secret.
        except Exception as error:
            reason = _explain(error)
        raise ValuePathError(f"cannot decode this {type_name(converter.cls)} in a task argument or result: {reason}")


def _read_base64(text: str) -> bytes:
    if text == MASKED:
        raise ValuePathError(
            "the value contains the placeholder that the HTTP API and the console show for a masked secret; replace "
            "the placeholder with the real secret"
        )
    return b64decode(text.removeprefix(SECRET_PREFIX), validate=True)
