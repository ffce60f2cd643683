"""Loads settings from a YAML file, environment variables and flags, and validates them with a pydantic model.

Flags override the environment, which overrides the file. All errors are reported together, and the origin of each value
is recorded:

    loaded = load(Gateway, "FASTCORE_GATEWAY_", text=..., file="gateway.yaml", environ=os.environ, flags={...})
    loaded.problems      # All errors, with their locations. If there are any, `loaded.settings` is None.
    loaded.origin(path)  # For example "default", "gateway.yaml:3:5" or "flag --workers".
"""

import difflib
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Union, get_args, get_origin

import msgspec
from pydantic import BaseModel, ValidationError

from fastcore_services.common.config import container, inserted_values, masking, up_environment, yaml_source
from fastcore_services.common.config.base import did_you_mean
from fastcore_services.common.config.damage import find_damage
from fastcore_services.common.config.otel_environment import tracing_defaults
from fastcore_services.common.config.references import Expanded, Expander, is_file_reference
from fastcore_services.common.config.yaml_source import Document, Path, Problem, dotted

SHOWN_MAX = 100  # Maximum number of errors shown per file. A broken template can produce thousands.


class InvalidSettingsError(Exception):
    """The settings are invalid. The message lists one problem per line."""

    versions: Mapping[str, str] = {}
    """`Loaded.versions`, if the settings are watched."""

    @classmethod
    def of(cls, problems: list[Problem]) -> InvalidSettingsError:
        """Return an error whose message lists `problems`."""
        lines = [str(problem) for problem in problems[:SHOWN_MAX]]
        if len(problems) > SHOWN_MAX:
            lines.append(f"and {len(problems) - SHOWN_MAX} more")
        return cls("\n".join(lines))


class Layout:
    """The structure of a file whose settings are not all written where the model has them. This one changes nothing."""

    def flatten(self) -> None:
        """Move the values in `Loaded.data` to their places in the model."""

    def written_path(self, path: Path) -> Path:
        """Return where the value at `path` of the model is written."""
        return path


@dataclass(slots=True)
class Loaded[Model: masking.MaskableModel]:
    """The result of loading settings. `data` holds the merged raw values, even if they are invalid."""

    model: type[Model]
    settings: Model | None = None
    data: dict[str, Any] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    document: Document = field(default_factory=lambda: Document(""))
    overrides: dict[Path, str] = field(default_factory=dict)
    unresolved: set[Path] = field(default_factory=set)
    """The settings with a `${...}` reference that could not be expanded."""
    secret_texts: dict[Path, list[Expanded]] = field(default_factory=dict)
    """The expanded strings that errors must not quote, under the path of their setting and of each of its parents."""
    layout: Layout = field(default_factory=Layout)
    included: dict[str, bytes] = field(default_factory=dict)
    """The contents of the included files and of their listings (see `referenced_files.LISTING`)."""
    versions: dict[str, str] = field(default_factory=dict)
    """The `file_version` of each of those listings before it was read."""

    def add_problems(self, problems: Iterable[Problem]) -> None:
        """Record `problems`, except for repetitions and those that merely follow from an unresolved reference."""
        new = [problem for problem in problems if self.unresolved.isdisjoint(_prefixes(problem.path))]
        self.problems = list(dict.fromkeys([*self.problems, *new]))

    def problem(self, path: Path, message: str) -> Problem:
        """Return a Problem for `path`, attributed to the file position, environment variable or flag that set it."""
        # A short form, such as `redirect: URL`, makes `path` longer than the path of the string in the file.
        in_file = next((prefix for prefix in _prefixes(path) if _value_at(self.data, prefix) is not None), ())
        for text in self.secret_texts.get(in_file, ()):
            message = inserted_values.mask_message(message, text)
        return self.written_problem(self.layout.written_path(path), message)

    def written_problem(self, path: Path, message: str) -> Problem:
        """Like `problem`, but for a path in the file. `message` must not contain inserted values."""
        source = self.written_override(path)
        if source:
            return Problem(path, message, None, source)
        return Problem(path, message, self.document.position(path), self.document.file)

    def origin(self, path: Path) -> str:
        """Return the source of the value at `path`: a file position, an environment variable, a flag or "default"."""
        if override := self.override(path):
            return override
        path = self.layout.written_path(path)
        for end in range(len(path), 0, -1):
            if path[:end] in self.document.positions:
                # The file defines the setting if it has the full path, or gives a parent as a single value or a list.
                # If the parent is a mapping that lacks the key, the setting has its default value.
                is_in_file = end == len(path) or not isinstance(_value_at(self.document.data, path[:end]), dict)
                return str(self.document.positions[path[:end]]) if is_in_file else "default"
        return "default"

    def override(self, path: Path) -> str:
        """Return the flag or environment variable that overrides the file's value at `path`, or ""."""
        return self.written_override(self.layout.written_path(path))

    def written_override(self, path: Path) -> str:
        return next((self.overrides[prefix] for prefix in _prefixes(path) if prefix in self.overrides), "")


def _prefixes(path: Path) -> Iterator[Path]:
    """Yield `path` and the paths of its parents, longest first."""
    return (path[:end] for end in range(len(path), 0, -1))


def _value_at(data: Any, path: Path) -> Any:
    for step in path:
        if isinstance(data, str):  # A comma-separated list, whose items are not its characters.
            return None
        try:
            data = data[step]
        except KeyError, IndexError, TypeError:
            return None
    return data


def load[Model: masking.MaskableModel](
    model: type[Model],
    prefix: str,
    *,
    text: str = "",
    file: str = "",
    environ: Mapping[str, str] | None = None,
    flags: Mapping[Path, tuple[str, Any]] | None = None,
    edit: Callable[[Document], None] | None = None,
    layout: Callable[[Loaded[Model]], Layout] | None = None,
) -> Loaded[Model]:
    """Merge the sources and validate them against `model`. Invalid input is reported in `Loaded.problems`.

    Args:
        prefix: Prefix of the environment variables. `<prefix>TIMEOUTS_CONNECT` sets `timeouts.connect`.
        text: The YAML text.
        file: The file name to use in error messages.
        flags: Maps the path of a setting to the name and value of the flag that overrides it. The value may be
            a function of the unvalidated settings, which raises ValueError to reject them.
        edit: Called once the file has been parsed. It may replace parts of the document.
        layout: Called after `edit`. It may insert other files into the document.
    """
    damage = find_damage(text) if file else None
    if damage:
        return Loaded(model, problems=[Problem((), damage, source=file)], document=Document(file))
    loaded = Loaded(model, document=yaml_source.parse(text, file))
    loaded.problems.extend(loaded.document.problems)
    if edit:
        edit(loaded.document)
    if layout:
        loaded.layout = layout(loaded)
    data = without_extensions(loaded.document.data)
    if data is None:
        data = {}
    if not isinstance(data, dict):
        loaded.problems.append(loaded.problem((), "the file must be a mapping of settings, as in `listen: [...]`"))
        data = {}
    if masking.MASK in text or loaded.included or edit:  # `text` has neither the included files nor the edits.
        # A user may have copied the output of /config into the file.
        message = "this is the mask that /config shows in place of a secret; write the real value"
        masked = (path for path, value in leaves(data) if isinstance(value, str) and masking.is_masked(value))
        loaded.problems.extend(loaded.problem(path, message) for path in masked)
    # Expanding also copies the data. YAML aliases share one dict, so an override could otherwise change several keys.
    expander = Expander(environ or {})
    loaded.data = expander.expand(data)
    _apply_environment(loaded, prefix, environ or {})
    for path, (flag, value) in (flags or {}).items():
        try:
            _put(loaded.data, path, value(loaded.data) if callable(value) else value)
        except ValueError as error:
            loaded.problems.append(loaded.problem(path, str(error)))
        loaded.overrides[path] = f"flag {flag}"
    _apply_otel_environment(loaded, environ or {})
    _apply_up_environment(loaded, environ or {})
    _apply_container_defaults(loaded, environ or {})
    # A flag or variable that overrides a setting makes the references in the file's value unnecessary.
    unresolved = [loaded.problem(path, message) for path, message in expander.errors if not loaded.override(path)]
    loaded.problems += unresolved
    loaded.unresolved = {problem.path for problem in unresolved}
    loaded.layout.flatten()
    _create_settings(loaded, has_references=bool(expander.expanded))
    return loaded


def _create_settings[Model: masking.MaskableModel](loaded: Loaded[Model], *, has_references: bool) -> None:
    """Validate `loaded.data`, and mask the values that references have inserted, in the settings and in errors."""
    model = loaded.model
    scalars = leaves(loaded.data) if has_references else ()
    expanded_texts = {path: text for path, text in scalars if isinstance(text, Expanded) and not loaded.override(path)}
    inserted = {path: text for path, text in expanded_texts.items() if text.inserted}
    for path, expanded in inserted.items():
        if not _is_public(model, path):
            # An error at this path, or at any section around it, could quote the inserted value.
            for ancestor in _prefixes(path):
                loaded.secret_texts.setdefault(ancestor, []).append(expanded)
    try:
        settings = _validate(loaded, expanded_texts)
    except ValidationError as error:
        loaded.add_problems(
            loaded.problem(*describe_invalid(model, entry)) for entry in error.errors(include_url=False)
        )
    else:
        for path, expanded in inserted.items():
            if _value_at(loaded.data, path) is expanded:  # It has not been converted to a number or boolean.
                inserted_values.mask_setting(settings, path, expanded)
        loaded.settings = settings if not loaded.problems else None


def _is_public(model: type[BaseModel], path: Path) -> bool:
    """Return whether `path` is that of a harmless setting, and not of a user-defined key with the same name."""
    path = path[:-1] if isinstance(path[-1], int) else path
    return model_at(model, path[:-1]) is not None and inserted_values.is_public(dotted(path))


def _validate[Model: masking.MaskableModel](loaded: Loaded[Model], expanded: Mapping[Path, str]) -> Model:
    """Validate `loaded.data`. An expanded string becomes a number or boolean only if its setting rejects the string.

    A password of "12345" therefore stays a string, while `compress: ${COMPRESS}` can be true.
    """
    try:
        return loaded.model.model_validate(loaded.data)
    except ValidationError as error:
        error_paths: set[Path] = set()
        for entry in error.errors():
            error_paths.update(_prefixes(entry["loc"]))
        rejected = expanded.keys() & error_paths
        if not rejected:
            raise
    for path in rejected:
        value = yaml_source.plain_scalar(expanded[path])
        # The identity test skips a string that a flag or variable has since replaced.
        if value is not None and _value_at(loaded.data, path) is expanded[path]:
            parent = _value_at(loaded.data, path[:-1])
            parent[path[-1]] = value
    return loaded.model.model_validate(loaded.data)


def without_extensions(data: Any) -> Any:
    """Remove the top-level keys that start with `x-`, which exist to hold YAML anchors."""
    if not isinstance(data, dict):
        return data
    return {key: value for key, value in data.items() if not key.startswith("x-")}


def leaves(data: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield the path and the value of every scalar in `data`."""
    if isinstance(data, dict | list):
        for key, value in data.items() if isinstance(data, dict) else enumerate(data):
            yield from leaves(value, (*path, key))
    else:
        yield path, data


def _put(data: dict[str, Any], path: Path, value: Any) -> None:
    """Set the value at `path`. A parent that is missing, or is not a mapping, becomes an empty mapping."""
    for step in path[:-1]:
        inner = data.get(str(step))
        if not isinstance(inner, dict):
            inner = {}
            data[str(step)] = inner
        data = inner
    data[str(path[-1])] = value


def _report_unknown_variable(loaded: Loaded[Any], prefix: str, name: str, names: Mapping[str, Path]) -> None:
    """Add a problem or a warning for the environment variable `name`, which is not among the known `names`."""
    # Many container images read a secret from NAME_FILE. Ignoring it would start the service without one.
    setting = name.removesuffix("_FILE")
    if setting in names:
        message = f"not a setting; to read a file, give {setting} the value ${{file:PATH}}"
        loaded.problems.append(Problem((), message, None, f"environment {name}"))
        return
    # An unknown environment variable is not an error, because Kubernetes sets variables such as
    # FASTCORE_GATEWAY_PORT for a service named fastcore-gateway.
    known = {other.removeprefix(prefix): other for other in names}
    close = difflib.get_close_matches(name.removeprefix(prefix), known, n=1)
    hint = f"; did you mean {known[close[0]]}?" if close else ""
    loaded.warnings.append(f"environment {name} is not a known setting{hint}")


def _apply_environment(loaded: Loaded[Any], prefix: str, environ: Mapping[str, str]) -> None:
    """Override settings with the environment variables that start with `prefix`. Lists and mappings are YAML."""
    names = dict(_variables(loaded.model, prefix))
    for name, value in sorted(environ.items()):
        if not name.startswith(prefix):
            continue
        path = names.get(name)
        if path is None:
            if name != f"{prefix}CONFIG":  # This variable names the config file and is not a setting.
                _report_unknown_variable(loaded, prefix, name, names)
            continue
        source = f"environment {name}"
        loaded.overrides[path] = source
        parsed: Any = value
        if value.lstrip()[:1] in ("[", "{"):
            document = yaml_source.parse(value, source)
            loaded.problems += [Problem(path, problem.message, None, source) for problem in document.problems]
            parsed = document.data
        elif is_file_reference(value):
            expander = Expander(environ)
            parsed = expander.expand(value, path)
            loaded.problems += [loaded.problem(*error) for error in expander.errors]
        _put(loaded.data, path, parsed)


def _apply_otel_environment(loaded: Loaded[Any], environ: Mapping[str, str]) -> None:
    """Complete the `tracing` section from the OTEL_ variables, unless the file gives it another type than a mapping."""
    model = model_at(loaded.model, ("tracing",))
    section = loaded.data.get("tracing")
    if model is None or ("tracing" in loaded.data and not isinstance(section, dict)):
        return
    defaults = tracing_defaults(model, section, environ, loaded.warnings.append)
    for name, (variable, value) in defaults.items():
        _put(loaded.data, ("tracing", name), value)
        loaded.overrides["tracing", name] = f"environment {variable}"


def _apply_up_environment(loaded: Loaded[Any], environ: Mapping[str, str]) -> None:
    if text := environ.get(up_environment.VARIABLE):
        supplied = msgspec.json.decode(text, type=up_environment.SuppliedSettings)
        if not loaded.problems and up_environment.token_source(loaded.document.data) != supplied.token_source:
            message = "changing the token needs a restart of `fastcore up`, because all of its services share it"
            loaded.problems.append(loaded.problem(("control_token",), message))
        loaded.overrides |= dict.fromkeys(supplied.merge_into(loaded.data), "fastcore up")


def _apply_container_defaults(loaded: Loaded[Any], environ: Mapping[str, str]) -> None:
    if not container.is_container(environ):
        return
    for name, address in list(container.default_addresses(loaded.model, loaded.data)):
        loaded.data[name] = address
        loaded.overrides[name,] = "default of the container image"


def _variables(model: type[BaseModel], prefix: str, path: Path = ()) -> Iterator[tuple[str, Path]]:
    """Yield (environment variable name, key path) for each field of `model` and of its nested sections.

    A list or dict counts as one setting.
    """
    for name, info in model.model_fields.items():
        yield prefix + name.upper(), (*path, name)
        section = info.annotation
        if isinstance(section, type) and issubclass(section, BaseModel):
            yield from _variables(section, f"{prefix}{name.upper()}_", (*path, name))


def model_at(annotation: Any, path: Path) -> type[BaseModel] | None:
    """Return the pydantic model of the config section at the key path `path`, starting from the type `annotation`.

    Returns None if the path does not lead to a section.
    """
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        if not path:
            return annotation
        info = annotation.model_fields.get(str(path[0]))
        return model_at(info.annotation, path[1:]) if info else None
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin in (Union, types.UnionType):
        for option in arguments:
            if found := model_at(option, path):
                return found
        return None
    if origin is None or not arguments:
        return None
    if origin in (list, tuple, dict) and path:
        item_type = arguments[-1] if origin is dict else arguments[0]
        return model_at(item_type, path[1:])
    is_annotated = hasattr(annotation, "__metadata__")
    return model_at(arguments[0], path) if is_annotated else None


def describe_invalid(model: type[BaseModel], entry: Mapping[str, Any]) -> tuple[Path, str]:
    """Return the path and the message for one `entry` of a pydantic error from validating `model`."""
    # pydantic adds the step "[key]" if the error is in a key of a mapping.
    path = tuple(step for step in entry["loc"] if step != "[key]")
    if entry["type"] == "missing":
        return path[:-1], f"required key {path[-1]} is missing"
    if entry["type"] == "extra_forbidden":
        return path, _unknown_key(str(path[-1]), model_at(model, path[:-1]))
    return path, _format_error(entry["type"], entry["msg"], entry["input"], entry.get("ctx", {}))


def _unknown_key(key: str, known: type[BaseModel] | None) -> str:
    """Return the error message for a key that the section `known` does not have, with advice on what to write."""
    if advice := getattr(known, "REMOVED_KEYS", {}).get(key):
        return f"this setting has been removed; {advice}"
    names = [field.alias or name for name, field in known.model_fields.items()] if known else []
    for suffix, reference in (("_file", "${file:PATH}"), ("_env", "${NAME}")):
        setting = key.removesuffix(suffix)
        if key.endswith(suffix) and setting in names:
            return f"unknown key; write {setting}: {reference}"
    hint = did_you_mean(key, names) or f" (known here: {', '.join(names)})"
    return "unknown key" + hint


def _format_error(kind: str, message: str, value: Any, context: Mapping[str, Any]) -> str:
    """Translate a pydantic error into a message for the author of a YAML file."""
    match kind:
        case "value_error":
            return message.removeprefix("Value error, ")
        case "model_type" | "model_attributes_type" | "dict_type":
            return "expected a mapping" if value is not None else "expected a mapping, but the value is empty"
        case "tuple_type" | "list_type":
            return "expected a list"
        case "string_type":
            plain = isinstance(value, bool | int | float)
            return "expected a string; write the value in quotes" if plain else "expected a string"
        case "int_type" | "int_parsing" | "int_from_float":
            return f"expected a whole number, not {value!r}"
        case "float_type" | "float_parsing":
            return f"expected a number, not {value!r}"
        case "bool_type" | "bool_parsing":
            return f"expected true or false, not {value!r}"
        case "greater_than_equal":
            return f"must be at least {context['ge']}, not {value!r}"
        case "less_than_equal":
            return f"must be at most {context['le']}, not {value!r}"
        case "too_short":
            return f"the number of items must be at least {context['min_length']}"
        case "too_long":
            return f"the number of items must be at most {context['max_length']}"
        case "literal_error":
            # pydantic lists the choices as text: "'a', 'b' or 'c'".
            choices = [word.strip("' ") for word in str(context["expected"]).replace(" or ", ",").split(",")]
            return f"{value!r} is not one of {', '.join(choices)}{did_you_mean(str(value), choices)}"
    return message


def describe_settings(loaded: Loaded[Any]) -> dict[str, Any]:
    """Return the effective settings as {dotted path: {value, origin}}, in model order and with secrets masked."""
    plain = {} if loaded.settings is None else masking.dump(loaded.settings)
    return {
        dotted(path): {"value": _value_at(plain, path), "origin": loaded.origin(path)} for path in _setting_paths(plain)
    }


def _setting_paths(plain: Any, path: Path = ()) -> Iterator[Path]:
    """Yield the path of every scalar and every list of scalars."""
    if isinstance(plain, dict) and (plain or not path):  # Below the root, an empty mapping counts as a value.
        for key, value in plain.items():
            yield from _setting_paths(value, (*path, key))
    elif isinstance(plain, list) and any(isinstance(item, dict) for item in plain):
        for index, item in enumerate(plain):
            yield from _setting_paths(item, (*path, index))
    else:
        yield path
