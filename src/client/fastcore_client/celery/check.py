"""Finds what a project uses of Celery that the adapter lacks. It reads the source and runs none of it."""

import ast
import os
import pkgutil
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from fastcore_client.celery import Celery, signals
from fastcore_client.celery.app.settings import WITHOUT_EFFECT, spellings

PACKAGE = "fastcore_client.celery"
CONSOLE = "use the web console, the HTTP API or the metrics"
CONDITION = "use a crontab or an interval, and test any further condition in the task"
LOOP = "use a group, or a task that loops"
HINTS = {
    r"(django_celery_beat|redbeat)\b": WITHOUT_EFFECT["beat_scheduler"],
    r"django_celery_results\b": "the broker stores results; read them with AsyncResult",
    r"celery_(once|singleton)\b": "use the SDK's option unique_for, or a lock in the task",
    r"(sentry_sdk|opentelemetry)\.": "remove it; the worker supports Sentry and OpenTelemetry itself",
    r"kombu\.exceptions\b": f"import OperationalError and EncodeError from {PACKAGE}.exceptions",
    r"kombu\.utils\.json\b": f"import register_type from {PACKAGE}.serialization",
    r"kombu\b": "jobs are routed only by the name of their queue, and serialized as JSON",
    r"billiard\b": "the worker does not use it; use multiprocessing",
    r"celery\.(schedules|beat)\b": CONDITION,
    r"celery\.signals\b": "it is never sent; use the task_* signals, or worker_process_init and its counterpart",
    r"celery\.contrib\.(pytest|testing)\b": "use task_always_eager, or start a broker and a worker",
    r"celery\.(canvas\.)?(chunks|xmap|xstarmap)\b": LOOP,
    r".*\.(control|events)\b|flower\b": CONSOLE,
    r".*\.(start|worker_main|Worker|Beat)$": "run `python -m fastcore_client worker`",
    r".*\.backend\b": "use AsyncResult and update_state",
    r"": "remove it, or use the SDK through app.sdk",
}
"""The advice for a missing name, by the first pattern that matches its start."""
METHODS = {
    "replace": "send the other task, or make both steps of a chain",
    "add_to_chord": "a workflow's steps are fixed; send another one",
    "send_event": CONSOLE,
    "is_aborted": "read fastcore_client.current().cancelled",
}
"""The methods of a bound task that are missing."""
KEYWORDS = {
    "pydantic": "validate the arguments in the task",
    "exchange": "name a queue",
    "routing_key": "name a queue",
    "Request": "override on_failure",
    "on_message": "poll the result's state",
}
PICKLE = "pickle is never used: values other than the SDK's types need app.sdk.register_type, or a task's annotation"
_CALLS = {"task", "shared_task", "apply_async", "apply_async_on_commit", "send_task", "signature", "retry"}
_OTHER_PACKAGES = re.compile(
    r"(kombu|billiard|flower|redbeat|djcelery\w*|django_celery_\w+|celery_(once|singleton|batches|progress)"
    r"|(sentry_sdk\.integrations|opentelemetry\.instrumentation)\.celery)\b"
)
_SKIPPED = {"node_modules", "site-packages", "__pycache__"}


def check(paths: Iterable[Path]) -> list[str]:
    """Return a line "FILE:LINE: finding: hint" for each finding in these Python files and directories."""
    lines = []
    for path in paths:
        for file in _python_files(path):
            lines += [f"{file}:{line}: {text}" for line, text in _check_file(file)]
    return lines


def _check_file(file: Path) -> list[tuple[int, str]]:
    try:
        tree = ast.parse(file.read_bytes())
        return sorted(set(_check_module(tree)))
    except (SyntaxError, ValueError) as error:
        line = getattr(error, "lineno", 1)
        return [(line, f"the file was not checked, because this Python cannot parse it: {error}")]


def _python_files(path: Path) -> Iterator[Path]:
    if not path.is_dir():
        yield path
    for directory, children, files in os.walk(path):
        children[:] = sorted(name for name in children if name not in _SKIPPED and not name.startswith("."))
        yield from (Path(directory, name) for name in sorted(files) if name.endswith(".py"))


def _check_import(node: ast.Import | ast.ImportFrom, names: dict[str, str]) -> Iterator[tuple[int, str]]:
    """Yield the findings of an import, and add the variables that refer to Celery or an application to `names`."""
    module_prefix = ""
    if isinstance(node, ast.ImportFrom):
        module_prefix = "." * node.level + (node.module or "") + "."
    for alias in node.names:
        path = (module_prefix + alias.name).replace(PACKAGE, "celery")
        variable = alias.asname or alias.name.partition(".")[0]
        package, _, _ = path.partition(".")
        if package == "celery":
            # A plain `import celery.x` binds only the name `celery`.
            names[variable] = path if module_prefix or alias.asname else "celery"
            yield from _check_name(node.lineno, path.removesuffix(".*"))
        elif re.search(r"celery\w*\.app$|\.celery_app$", path):
            # The name suggests that this is the project's application, as in `from proj.celery import app`.
            names[variable] = "app"
        elif _OTHER_PACKAGES.match(path) and path not in ("kombu.Queue", "kombu.Exchange"):
            yield node.lineno, _describe(path)


def _check_module(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each finding in a module.

    The first pass finds the variables that refer to Celery or to an application, and the second checks their uses.
    """
    names: dict[str, str] = {}  # What each variable refers to, as a path that starts with "celery" or "app".
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            yield from _check_import(node, names)
        elif isinstance(node, ast.Assign) and _dotted(getattr(node.value, "func", node)).endswith("Celery"):
            # The assigned value is a call such as `Celery(...)` or `celery.Celery(...)`.
            names[_dotted(node.targets[0])] = "app"
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute):
            variable, _, rest = _dotted(node).partition(".")
            if variable in names:
                yield from _check_name(node.lineno, f"{names[variable]}.{rest}")
            elif node.attr == "inspect" and _dotted(node.value).endswith(".control"):
                yield node.lineno, _describe("app.control.inspect")
        yield from _check_options(node)
        yield from _check_settings(node)


def _dotted(node: ast.AST) -> str:
    """Return the text of an expression such as `a.b.c`. Any other part is empty."""
    return f"{_dotted(node.value)}.{node.attr}" if isinstance(node, ast.Attribute) else getattr(node, "id", "")


def _describe(path: str) -> str:
    hint = next(hint for pattern, hint in HINTS.items() if re.match(pattern, path))
    return f"{path} has no equivalent: {hint}"


def _check_name(line: int, path: str) -> Iterator[tuple[int, str]]:
    """Yield a finding for `line` if the adapter lacks `path`, such as "celery.x.y" or an application's "app.x"."""
    parts = re.sub(r"^celery\.current_app\b", "app", path).split(".")
    root = parts[0]
    found: object = Celery(set_as_current=False)
    # Of an application, only the first attribute is checked, except inside `control` and `backend`.
    if root == "app" and parts[1:2] not in (["control"], ["backend"]):
        parts = parts[:2]
    # Resolve ever longer prefixes of the path. `break` means that the adapter lacks the prefix's last part.
    for prefix_length in range(2, len(parts) + 1):
        attribute = parts[prefix_length - 1]
        try:
            if root == "celery":
                found = pkgutil.resolve_name(".".join([PACKAGE, *parts[1:prefix_length]]))
            elif not hasattr(type(found), attribute):  # Unlike `getattr(found, ...)`, this runs no property.
                found = vars(found)[attribute]
        except (ImportError, AttributeError, KeyError):
            break
        if attribute == "current_task":  # Its attributes exist only while a task runs.
            return
        if any(found is signal for signal in signals.NEVER_SENT):
            break
    else:
        return  # The adapter has every part of the name.
    # For an application or a signal, the finding names the path only up to the missing part.
    if root == "app" or parts[1] == "signals":
        parts = parts[:prefix_length]
    yield line, _describe(".".join(parts))


def _check_options(node: ast.AST) -> Iterator[tuple[int, str]]:
    if isinstance(node, ast.Call):
        yield from _check_call(node)
    elif isinstance(node, ast.FunctionDef):
        yield from _check_bound_task(node)


def _check_call(node: ast.Call) -> Iterator[tuple[int, str]]:
    """Yield the findings for a call's unsupported keyword arguments, and for the methods `chunks` and `starmap`."""
    _, _, function = _dotted(node.func).rpartition(".")
    for keyword in node.keywords:
        # `on_message` is an option of a result's `get`. The others belong to the calls that declare or send tasks.
        functions_with_option = {"get"} if keyword.arg == "on_message" else _CALLS
        if keyword.arg in KEYWORDS and function in functions_with_option:
            yield keyword.lineno, f"the option {keyword.arg} has no equivalent: {KEYWORDS[keyword.arg]}"
        elif keyword.arg in ("queue", "priority", "time_limit", "soft_time_limit") and function == "retry":
            yield keyword.lineno, f"a retry cannot change its {keyword.arg}: send a new task with apply_async"
        elif keyword.arg == "serializer" and function in _CALLS and _is_pickle(keyword.value):
            yield keyword.lineno, PICKLE
    # The numbers of arguments tell these from the methods of files and process pools.
    if isinstance(node.func, ast.Attribute) and (function, len(node.args)) in (("chunks", 2), ("starmap", 1)):
        yield node.lineno, f"the method {function} has no equivalent: {LOOP}"


def _check_bound_task(node: ast.FunctionDef) -> Iterator[tuple[int, str]]:
    """Yield the unsupported methods that a task with `bind=True` uses on its first parameter."""
    if not any("bind=True" in ast.unparse(decorator) for decorator in node.decorator_list):
        return
    parameters = node.args.args
    task = parameters[0].arg if parameters else ""
    for use in ast.walk(node):
        if isinstance(use, ast.Attribute) and _dotted(use.value) == task and use.attr in METHODS:
            yield use.lineno, f"the method {use.attr} has no equivalent: {METHODS[use.attr]}"


def _check_settings(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the settings in `node` that have no effect or that select pickle."""
    assignments: list[tuple[object, ast.expr]] = []
    if isinstance(node, ast.Assign):
        # Only the last part of a target such as `app.conf.task_serializer` names the setting.
        assignments = [(_dotted(target).rpartition(".")[2], node.value) for target in node.targets]
    elif isinstance(node, ast.keyword):
        assignments = [(node.arg, node.value)]
    elif isinstance(node, ast.Dict):
        assignments = [(getattr(key, "value", None), value) for key, value in zip(node.keys, node.values, strict=True)]
    elif isinstance(node, ast.List | ast.Tuple):  # Such as INSTALLED_APPS.
        for item in node.elts:
            if isinstance(item, ast.Constant) and re.fullmatch(r"django_celery_\w+|djcelery\w*", str(item.value)):
                yield item.lineno, _describe(str(item.value))
    for name, value in assignments:
        setting = _SETTINGS.get(name)
        if setting in WITHOUT_EFFECT:
            yield value.lineno, f"the setting {name} has no effect: {WITHOUT_EFFECT[setting]}"
        elif setting is not None and _is_pickle(value):
            yield value.lineno, PICKLE


def _is_pickle(node: ast.expr) -> bool:
    return isinstance(node, ast.Constant) and "pickle" in str(node.value)


_SETTINGS: dict[object, str] = {
    spelling: setting
    for setting in (*WITHOUT_EFFECT, "task_serializer", "result_serializer")
    for spelling in (*spellings(setting, "CELERY"), *spellings(setting, None))
}
