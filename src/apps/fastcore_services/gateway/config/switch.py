"""Settings that `false` turns off."""

from typing import Any, get_args

from pydantic import GetCoreSchemaHandler, GetPydanticSchema
from pydantic_core import CoreSchema, core_schema


def _schema(source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
    """Return the schema of `T | Literal[False]`. It passes False through, and treats any other value as a T."""
    enabled_schema = handler.generate_schema(get_args(source)[0])
    return core_schema.no_info_wrap_validator_function(
        lambda value, validate: value if value is False else validate(value),
        enabled_schema,
        serialization=core_schema.wrap_serializer_function_ser_schema(
            lambda value, serialize: value if value is False else serialize(value), schema=enabled_schema
        ),
    )


OrFalse = GetPydanticSchema(_schema, lambda schema, handler: {"anyOf": [handler(schema), {"const": False}]})
"""Annotates `T | Literal[False]`, so that an error in T is reported once and at its own key, as without the union."""
