"""Control plane endpoints that show, replace, compare and roll back the configuration of all gateways."""

import contextlib
import re
from collections.abc import Iterator
from typing import Annotated, Any

import falcon
import msgspec

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.yaml_source import Bounds
from fastcore_services.common.control.audit import details, forwarded_for
from fastcore_services.common.control.inputs import Parameter, decode_body, integer, matching, read_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.config.stored import Upload
from fastcore_services.gateway.consumers.documents import format_time
from fastcore_services.gateway.control.store_access import UNAVAILABLE, http_errors
from fastcore_services.gateway.reload.rollouts import Order, Rollouts

YAML_TYPES = ("application/yaml", "application/x-yaml", "text/yaml", falcon.MEDIA_JSON)
DRY_RUN = {"dry_run": Parameter("true only checks the change, and shows its difference", bool, False)}
NOT_FOUND = {404: "the store does not have the version", **UNAVAILABLE}
CHANGE_RESPONSES = {
    200: "stored, and active on all gateways that report to the store",
    202: "stored, but a gateway has failed to apply it or has not done so yet; see `gateways`",
}
CHANGE_ERRORS = {
    403: "no control_token is set",
    412: "If-Match does not name the current version",
    422: "the configuration is invalid or would lock out consumers; `detail` lists the errors, and nothing has changed",
    **UNAVAILABLE,
}
Number = integer(0, 2**62)


class Files(msgspec.Struct, forbid_unknown_fields=True):
    """A config file, and the contents of the files that it includes by their paths. Errors refer to it by `name`."""

    name: Annotated[str, matching(r"[^\x00-\x1f]+", "text without control characters"), msgspec.Meta(max_length=4096)]
    text: str
    included: dict[str, str] = {}


class Rollback(msgspec.Struct, forbid_unknown_fields=True):
    """The version to restore, by default the previous one. 0 returns each gateway to its own config file."""

    version: Annotated[int, msgspec.Meta(ge=0, le=2**62)] | None = None


class ConfigViews:
    """Handlers for /config, its sub-paths and /gateways."""

    def __init__(self, rollouts: Rollouts):
        self._rollouts = rollouts
        self.endpoints = (
            Endpoint(
                "/config",
                "Show this gateway's settings and their sources, with secrets masked. The ETag has the version and the "
                "hash of the configuration.",
                self.show,
                query={"version": Parameter("an earlier version to show", Number)},
                responses={200: "settings by dotted path"},
                errors=NOT_FOUND,
            ),
            Endpoint(
                "/config",
                "Store the routes, upstreams and access rules of a config file as a new version for all gateways.",
                self.put,
                method="PUT",
                body={"type": "object", "description": "a config file, as YAML or as JSON"},
                body_types=YAML_TYPES,
                body_bytes=Bounds().file_bytes,
                query=DRY_RUN,
                responses=CHANGE_RESPONSES,
                errors=CHANGE_ERRORS,
            ),
            Endpoint(
                "/config/apply",
                "Store a config file as PUT /config does, together with the files that it includes.",
                self.apply,
                method="POST",
                body=Files,
                body_bytes=4 * Bounds().file_bytes,
                query=DRY_RUN,
                responses=CHANGE_RESPONSES,
                errors=CHANGE_ERRORS,
            ),
            Endpoint(
                "/config/rollback",
                "Store an earlier version again.",
                self.roll_back,
                method="POST",
                body=Rollback,
                query=DRY_RUN,
                responses=CHANGE_RESPONSES,
                errors=CHANGE_ERRORS | NOT_FOUND | {409: "the store has no version"},
            ),
            Endpoint(
                "/config/history",
                "List the stored versions, oldest first.",
                self.history,
                schema={"type": "array"},
                errors=UNAVAILABLE,
            ),
            Endpoint(
                "/config/compare",
                "Show how two versions differ, with secrets masked.",
                self.compare,
                query={
                    "from": Parameter("a version (default: the one before `to`)", Number),
                    "to": Parameter("a version (default: the current one)", Number),
                },
                errors=NOT_FOUND,
            ),
            Endpoint(
                "/gateways",
                "List the gateways that use the store, with the version and the hash of their configurations.",
                self.gateways,
                errors=UNAVAILABLE,
            ),
        )

    def show(self, req: falcon.Request, resp: falcon.Response, version: int | None) -> None:
        with _http_errors():
            resp.media, compiled = self._rollouts.describe(version)
        resp.etag = f"{compiled.version.number}-{compiled.hash}"

    def history(self, req: falcon.Request, resp: falcon.Response) -> None:
        with _http_errors():
            summaries = self._rollouts.history()
        resp.media = [
            {
                "version": summary.number,
                "at": format_time(summary.created),
                "source": summary.source,
                "by": summary.author,
                "uses_files": summary.uses_files,
            }
            for summary in summaries
        ]

    def compare(self, req: falcon.Request, resp: falcon.Response, to: int | None, **query: Any) -> None:
        """Show the difference between two versions. `from` is a keyword, so it arrives in `query`."""
        with _http_errors():
            resp.media = self._rollouts.compare(query["from"], to)

    def gateways(self, req: falcon.Request, resp: falcon.Response) -> None:
        with _http_errors():
            resp.media = self._rollouts.gateways()

    def put(self, req: falcon.Request, resp: falcon.Response, dry_run: bool) -> None:
        upload = self._rollouts.upload_of(read_body(req).decode())
        with _http_errors():
            _respond(req, resp, self._rollouts.apply(upload, _order(req, dry_run)))

    def apply(self, req: falcon.Request, resp: falcon.Response, dry_run: bool) -> None:
        files = decode_body(req, Files)
        upload = Upload(files.name, files.text, {path: text.encode() for path, text in files.included.items()})
        with _http_errors():
            _respond(req, resp, self._rollouts.apply(upload, _order(req, dry_run)))

    def roll_back(self, req: falcon.Request, resp: falcon.Response, dry_run: bool) -> None:
        version = decode_body(req, Rollback).version
        details(req)["to"] = version
        with _http_errors():
            _respond(req, resp, self._rollouts.roll_back(version, _order(req, dry_run)))


def _order(req: falcon.Request, dry_run: bool) -> Order:
    if dry_run:
        details(req)["dry_run"] = True
    peer = str(req.env.get("REMOTE_ADDR", "?"))
    client = forwarded_for(req)
    return Order(f"{client} via {peer}" if client else peer, _expected_version(req), dry_run)


def _respond(req: falcon.Request, resp: falcon.Response, result: dict[str, Any]) -> None:
    resp.media = result
    resp.status = falcon.HTTP_OK if result.get("active", True) else falcon.HTTP_ACCEPTED  # A dry run has no `active`.
    details(req).update(version=result["version"], changed=result["changed"])


def _expected_version(req: falcon.Request) -> int | None:
    """Return the version that If-Match requires to be current, or None if any will do."""
    tags = req.if_match
    if not tags or tags == ["*"]:
        return None
    found = re.fullmatch("([0-9]{1,18})(-[0-9a-f]+)?", tags[0])
    if len(tags) != 1 or not found:
        raise falcon.HTTPPreconditionFailed(description="If-Match must be a version, or an ETag from GET /config")
    return int(found[1])


@contextlib.contextmanager
def _http_errors() -> Iterator[None]:
    try:
        with http_errors():
            yield
    except InvalidSettingsError as error:
        raise falcon.HTTPUnprocessableEntity(description=str(error)) from None
    except OSError as error:
        raise falcon.HTTPInternalServerError(
            description=f"{error.filename or 'settings'}: {error.strerror or error}; nothing has changed"
        ) from None
