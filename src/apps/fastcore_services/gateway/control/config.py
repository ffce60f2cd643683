"""Control plane endpoints that show, replace, compare and roll back the configuration."""

import re
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeVar

import falcon
import msgspec

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.yaml_source import Bounds
from fastcore_services.common.control.audit import details, forwarded_for
from fastcore_services.common.control.inputs import Parameter, decode_body, read_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload.history import ConfigConflictError, Entry, NeedsReloadError, TokenRequiredError

YAML_TYPES = ("application/yaml", "application/x-yaml", "text/yaml", falcon.MEDIA_JSON)
SAVE = {"save": Parameter("false leaves the config file unchanged, so the change lasts until a restart", bool, True)}
NOT_FOUND = {404: "the configuration is not in the history"}
CHANGE_RESPONSES = {
    200: "active in all workers",
    202: "not yet active in all workers, so the outcome is unknown; see /config/history",
}
CHANGE_ERRORS = {
    403: "no control_token is set",
    409: "the change needs new workers, but is not saved to a file or the master cannot be signalled",
    412: "If-Match does not match the active configuration",
    422: "invalid configuration; `detail` lists the errors, and nothing has changed",
}

T = TypeVar("T")


class Rollback(msgspec.Struct, forbid_unknown_fields=True):
    """The number of the configuration to restore, and whether to write it to the config file too."""

    number: int
    save: bool = True


class Configuration(Protocol):
    """Access to the active configuration and its history. `Reloader` implements it."""

    @property
    def number(self) -> int: ...
    def describe(self, number: int | None = None) -> dict[str, Any]: ...
    def editable(self, number: int) -> Any: ...
    def entries(self) -> Sequence[Entry]: ...
    def running(self) -> dict[int, int]: ...
    def compare(self, before: int, after: int) -> dict[str, dict[str, Any]]: ...
    def explain(self, request: Request) -> dict[str, Any]: ...
    def put(self, text: str, *, by: str, save: bool = True, expect: int | None = None) -> dict[str, Any]: ...
    def roll_back(self, number: int, *, by: str, save: bool = True, expect: int | None = None) -> dict[str, Any]: ...
    @property
    def draining(self) -> bool: ...
    def drain(self, on: bool) -> None: ...


class ConfigViews:
    """Handlers for /config and its sub-paths."""

    def __init__(self, configuration: Configuration):
        self._configuration = configuration
        self.endpoints = (
            Endpoint(
                "/config",
                "Show the active settings and their sources, with secrets masked. The ETag is the configuration "
                "number. To edit the settings, use /config/source.",
                self.show,
                query={"number": Parameter("number of an earlier configuration to show", int)},
                responses={200: "settings by dotted path"},
                errors=NOT_FOUND,
            ),
            Endpoint(
                "/config",
                "Replace the configuration in all workers without interrupting requests.",
                self.put,
                method="PUT",
                body={"type": "object", "description": "a settings file, as YAML or as JSON"},
                body_types=YAML_TYPES,
                body_bytes=Bounds().file_bytes,
                query=SAVE,
                responses=CHANGE_RESPONSES,
                errors=CHANGE_ERRORS,
            ),
            Endpoint(
                "/config/source",
                "Show the config file as JSON that PUT /config accepts. Placeholders stand for its secrets. The ETag "
                "is the configuration number.",
                self.source,
            ),
            Endpoint(
                "/config/history",
                "List the configurations, oldest first, and the one that each worker runs.",
                self.history,
            ),
            Endpoint(
                "/config/compare",
                "Show the settings that differ between two configurations, with secrets masked.",
                self.compare,
                query={
                    "from": Parameter("configuration number (default: the one before `to`)", int),
                    "to": Parameter("configuration number (default: the active one)", int),
                },
                responses={200: "differences by dotted path"},
                errors=NOT_FOUND,
            ),
            Endpoint(
                "/config/rollback",
                "Roll back to an earlier configuration.",
                self.roll_back,
                method="POST",
                body=Rollback,
                query=SAVE,
                responses=CHANGE_RESPONSES,
                errors=CHANGE_ERRORS | NOT_FOUND,
            ),
        )

    def show(self, req: falcon.Request, resp: falcon.Response, number: int | None) -> None:
        number = self._configuration.number if number is None else number
        resp.media = _with_http_errors(lambda: self._configuration.describe(number))
        resp.etag = str(number)

    def source(self, req: falcon.Request, resp: falcon.Response) -> None:
        number = self._configuration.number
        resp.media = _with_http_errors(lambda: self._configuration.editable(number))
        resp.etag = str(number)

    def history(self, req: falcon.Request, resp: falcon.Response) -> None:
        """List the recorded configurations, the active one, and the one that each worker process runs."""
        resp.media = {
            "active": self._configuration.number,
            "workers": {str(pid): number for pid, number in self._configuration.running().items()},
            "configurations": [
                {
                    "number": entry.number,
                    "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(entry.at)),
                    "source": entry.source,
                    "by": entry.by,
                    "routes": entry.routes,
                    "digest": entry.digest,
                }
                for entry in self._configuration.entries()
            ],
        }

    def compare(self, req: falcon.Request, resp: falcon.Response, to: int | None, **query: Any) -> None:
        """Show the differences between two configurations. `from` is a keyword, so it arrives in `query`."""
        after = self._configuration.number if to is None else to
        earlier_numbers = [entry.number for entry in self._configuration.entries() if entry.number < after]
        preceding = max(earlier_numbers, default=after)
        before = preceding if query["from"] is None else query["from"]
        resp.media = {
            "from": before,
            "to": after,
            "settings": _with_http_errors(lambda: self._configuration.compare(before, after)),
        }

    def put(self, req: falcon.Request, resp: falcon.Response, save: bool) -> None:
        text = read_body(req).decode()
        by = _author(req)
        expect = _expected_number(req)
        details(req).update(save=save, before=self._configuration.number)
        _respond_to_change(req, resp, lambda: self._configuration.put(text, by=by, save=save, expect=expect))

    def roll_back(self, req: falcon.Request, resp: falcon.Response, save: bool) -> None:
        """Restore an earlier configuration. Either the body or the query can turn off saving it to the file."""
        body = decode_body(req, Rollback)
        by = _author(req)
        number = body.number
        save = body.save and save
        expect = _expected_number(req)
        details(req).update(to=number, save=save, before=self._configuration.number)
        _respond_to_change(req, resp, lambda: self._configuration.roll_back(number, by=by, save=save, expect=expect))


def _respond_to_change(req: falcon.Request, resp: falcon.Response, change: Callable[[], dict[str, Any]]) -> None:
    result = _with_http_errors(change)
    resp.media = result
    resp.status = falcon.HTTP_OK if result["active"] else falcon.HTTP_ACCEPTED
    details(req).update({key: result[key] for key in ("number", "worker_restart_keys") if key in result})


def _author(req: falcon.Request) -> str:
    peer = str(req.env.get("REMOTE_ADDR", "?"))
    client = forwarded_for(req)
    return f"{client} via {peer}" if client else peer


def _expected_number(req: falcon.Request) -> int | None:
    """Return the configuration number that If-Match requires to be active, or None if any will do."""
    tags = req.if_match
    if not tags or tags == ["*"]:
        return None
    if len(tags) != 1 or not re.fullmatch("[0-9]{1,20}", tags[0]):
        raise falcon.HTTPPreconditionFailed(description="If-Match must be an ETag from GET /config")
    return int(tags[0])


def _with_http_errors(operation: Callable[[], T]) -> T:
    """Call `operation`, and translate its exceptions to HTTP errors."""
    try:
        return operation()
    except KeyError as error:
        raise falcon.HTTPNotFound(
            description=f"configuration {error.args[0]} is not in the history of applied configurations"
        ) from None
    except TokenRequiredError as error:
        raise falcon.HTTPForbidden(description=str(error)) from None
    except InvalidSettingsError as error:
        raise falcon.HTTPUnprocessableEntity(description=str(error)) from None
    except ConfigConflictError as error:
        raise falcon.HTTPPreconditionFailed(description=str(error)) from None
    except NeedsReloadError as error:
        raise falcon.HTTPConflict(description=str(error)) from None
    except OSError as error:
        raise falcon.HTTPInternalServerError(
            description=f"{error.filename or 'settings'}: {error.strerror or error}; nothing has changed"
        ) from None
