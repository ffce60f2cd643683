"""Translates the declaration of a job's options into the rules that `fastcore.option_fault` checks in SQL.

A rule has a description, `expected`, and a member with the constraints for each JSON type that it permits. These have
the names that `jsonb_typeof` gives them. A type that has no translation here is an error, so no option goes unchecked.
"""

from typing import Any

import msgspec
from msgspec import inspect

from fastcore_client._shared.job_options import Custom
from fastcore_services.tasks.store.postgres.pool import ConnectionPool

Rule = dict[str, Any]


def store_option_rules(db: ConnectionPool) -> None:
    db.run(
        "INSERT INTO fastcore.option_rules (rule) VALUES (%s::text::jsonb)"
        " ON CONFLICT (only_row) DO UPDATE SET rule = excluded.rule",
        (msgspec.json.encode(_build_rule(inspect.type_info(Custom | None))).decode(),),
    )


def _build_rule(kind: inspect.Type) -> Rule:
    """Return the rule for a type or union: the description `expected`, and the constraints by JSON type."""
    members = kind.types if isinstance(kind, inspect.UnionType) else (kind,)
    structs = [member for member in members if isinstance(member, inspect.StructType)]
    alternatives = [_describe(member) for member in members if not isinstance(member, inspect.StructType)]
    if structs:
        alternatives.insert(0, ("object", "a JSON object", _object_constraints(structs)))
    rule: Rule = {"expected": " or ".join(expected for json_type, expected, _ in alternatives if json_type != "null")}
    for json_type, _, constraints in alternatives:
        rule[json_type] = {key: value for key, value in constraints.items() if value is not None}
    return rule


def _describe(kind: inspect.Type) -> tuple[str, str, Rule]:
    """Return the JSON type of `kind`, a description of its values, and their constraints."""
    match kind:
        case inspect.NoneType():
            return "null", "null", {}
        case inspect.BoolType():
            return "boolean", "a boolean", {}
        case inspect.IntType(lt=None, multiple_of=None) | inspect.FloatType(lt=None, multiple_of=None):
            is_integer = isinstance(kind, inspect.IntType)
            noun = "an integer" if is_integer else "a number"
            bounds = _phrase(("from", kind.ge), ("above", kind.gt), ("to", kind.le))
            return "number", noun + bounds, {"is_integer": is_integer, "min": kind.ge, "above": kind.gt, "max": kind.le}
        case inspect.StrType():
            expected = "text" + _length(kind, "characters") + _phrase(("that matches", kind.pattern))
            return "string", expected, {"min": kind.min_length, "max": kind.max_length, "pattern": kind.pattern}
        case inspect.LiteralType() if all(isinstance(value, str) for value in kind.values):
            return "string", "one of " + ", ".join(map(str, kind.values)), {"choices": kind.values}
        case inspect.ListType() | inspect.VarTupleType():
            constraints = {"min": kind.min_length, "max": kind.max_length, "items": _build_rule(kind.item_type)}
            return "array", "an array" + _length(kind, "items"), constraints
    raise TypeError(f"the SQL validation of job options does not support {kind}")


def _object_constraints(structs: list[inspect.StructType]) -> Rule:
    """Return the constraints for a union of structs. Each is a variant, which the value of `tag_field` selects."""
    variants = {}
    for struct in structs:
        variants[struct.tag or ""] = {
            "fields": {field.encode_name: _build_rule(field.type) for field in struct.fields},
            "required": [field.encode_name for field in struct.fields if field.required],
            "is_closed": struct.forbid_unknown_fields,
        }
    return {"tag_field": structs[0].tag_field, "variants": variants}


def _length(kind: inspect.StrType | inspect.CollectionType, unit: str) -> str:
    if kind.max_length is None:
        return _phrase(("of a length from", kind.min_length))
    return f" of {kind.min_length or 0} to {kind.max_length} {unit}"


def _phrase(*parts: tuple[str, object]) -> str:
    return "".join(f" {words} {value}" for words, value in parts if value is not None)
