"""Control plane endpoints that manage consumers and their API keys."""

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Annotated, Any

import falcon
import msgspec

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import Parameter, decode_body, link_next_page, matching, paging
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.config.route_claims import providers_of_consumers
from fastcore_services.gateway.consumers import documents
from fastcore_services.gateway.consumers.documents import BATCH_MAX, ConsumerChange, KeyChange, NewConsumer, NewKey
from fastcore_services.gateway.consumers.editor import ConsumerEditor
from fastcore_services.gateway.consumers.plan_check import PlanCheck
from fastcore_services.gateway.control.store_access import NOT_APPLIED, UNAVAILABLE, StoreService, changing, http_errors
from fastcore_services.gateway.store import consumers, usage
from fastcore_services.gateway.store.database import Session
from fastcore_services.gateway.store.records import Consumer

Batch = Annotated[list[NewConsumer], msgspec.Meta(max_length=BATCH_MAX)]
Text = Annotated[str, matching("[ -~]*", "printable ASCII text")]

PAGING = paging(BATCH_MAX) | {"after": Parameter("the last name of the previous page", Text, "")}
SEARCH = {"search": Parameter("part of a name, or a plan or group", Text, ""), **PAGING}
ERRORS = {
    400: "a field is invalid",
    404: "no such consumer or key",
    409: "the name or key exists already",
    **UNAVAILABLE,
}
AUDITED = ("plan", "groups", "scopes", "suspended", "id", "expires")


def is_for_consumers(req: falcon.Request) -> bool:
    """Return whether `consumers_token` authorizes the request. It does not cover the export of keys."""
    if req.path == "/usage":
        return req.method in ("GET", "HEAD")  # Bills are made from it.
    return req.path in ("/consumers", "/plans") or req.path.startswith("/consumers/")


class ConsumerViews:
    """Handlers for /consumers. A request is one transaction."""

    def __init__(self, service: StoreService):
        self._service = service
        change = partial(Endpoint, responses={200: "saved and applied", 202: NOT_APPLIED}, errors=ERRORS, method="PUT")
        add = partial(change, method="POST", responses={201: "a generated key is shown once", 202: NOT_APPLIED})
        listing = partial(Endpoint, schema={"type": "array"}, errors=UNAVAILABLE)
        consumer_path = "/consumers/{name}"
        key_path = consumer_path + "/keys/{key_id}"
        self.endpoints = (
            Endpoint("/plans", "List the names of the plans.", self.plans, schema={"type": "array"}),
            listing(
                "/consumers",
                "List consumers by name. The last use of their keys can be a minute behind.",
                self.search,
                query=SEARCH,
            ),
            add("/consumers", "Create a consumer.", self.create, body=NewConsumer),
            change(
                "/consumers",
                "Create or change many consumers, and add their keys.",
                self.load,
                body=Batch,
                body_bytes=8 * 1024 * 1024,
                query={"dry_run": Parameter("true only checks the request", bool, default=False)},
            ),
            listing(
                "/export/consumers",
                "List consumers with the hashes of their keys, in the form that PUT /consumers accepts.",
                self.export,
                query=PAGING,
            ),
            Endpoint(consumer_path, "Show a consumer.", self.show, errors={404: ERRORS[404], **UNAVAILABLE}),
            change(consumer_path, "Change, suspend or resume a consumer.", self.change, body=ConsumerChange),
            change(consumer_path, "Delete a consumer and revoke its keys.", self.delete, method="DELETE"),
            add(consumer_path + "/keys", "Generate or import a key.", self.add_key, body=NewKey),
            change(key_path, "Change the label or expiry of a key.", self.change_key, body=KeyChange),
            change(key_path, "Revoke a key.", self.revoke_key, method="DELETE"),
        )

    # --- Reading ---

    def plans(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = list(self._service.settings.plans)

    def search(self, req: falcon.Request, resp: falcon.Response, search: str, limit: int, after: str) -> None:
        with http_errors():
            resp.media = self._describe(self._service.fleet.database, self._read_page(req, resp, search, limit, after))

    def export(self, req: falcon.Request, resp: falcon.Response, limit: int, after: str) -> None:
        self._require_token("exporting the hashes of keys", "read them")
        with http_errors():
            resp.media = [documents.export(consumer) for consumer in self._read_page(req, resp, "", limit, after)]

    def show(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        self._require_plans()
        fleet = self._service.fleet
        with http_errors():
            found = consumers.find(fleet.database, _valid_names([name]))
            if not found:
                raise falcon.HTTPNotFound(description=f"there is no consumer {name!r}")
            fleet.fold_usage()
            [resp.media] = self._describe(fleet.database, [found[name]])

    def _read_page(
        self, req: falcon.Request, resp: falcon.Response, search: str, limit: int, after: str
    ) -> list[Consumer]:
        self._require_plans()
        # One consumer more than the limit reveals whether there is a next page.
        page = consumers.search(self._service.fleet.database, search, after, limit + 1)
        if len(page) > limit:
            link_next_page(req, resp, after=page[limit - 1].name)
        return page[:limit]

    def _describe(self, session: Session, found: Sequence[Consumer]) -> list[dict[str, Any]]:
        """Return the consumers with their keys' last use, and their units of this day and month on all gateways."""
        fleet = self._service.fleet
        last_uses = usage.last_uses(session, [consumer.name for consumer in found])
        described = []
        for consumer in found:
            day, month = fleet.meter.usage(consumer.name)
            described.append(documents.describe(consumer, last_uses) | {"usage": {"day": day, "month": month}})
            checkpoint()
        return described

    # --- Changing ---

    def create(self, req: falcon.Request, resp: falcon.Response) -> None:
        given = decode_body(req, NewConsumer)
        details(req)["consumer"] = given.name
        with self._editing(req, resp, [given.name], given.keys or ()) as editor:
            resp.media = editor.put(given, merge=False)

    def load(self, req: falcon.Request, resp: falcon.Response, dry_run: bool) -> None:
        """Create or update a batch of consumers in one transaction. A dry run saves nothing and shows no consumers."""
        batch: list[NewConsumer] = decode_body(req, Batch)
        names = [given.name for given in batch]
        details(req).update({"dry_run": True} if dry_run else {"consumers": names})
        keys = [key for given in batch for key in given.keys or ()]
        with self._editing(req, resp, names, keys, save=not dry_run) as editor:
            saved = []
            for index, given in enumerate(batch):
                saved.append(editor.put(given, f"$[{index}]", merge=True))
                checkpoint()
            resp.media = {"consumers": [] if dry_run else saved}

    def change(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        given = decode_body(req, ConsumerChange)
        with self._editing(req, resp, [name]) as editor:
            [resp.media] = self._describe(editor.session, [editor.change(name, given)])

    def delete(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        with self._editing(req, resp, [name]) as editor:
            editor.delete(name)
            resp.media = {"deleted": name}
        if providers := providers_of_consumers(self._service.settings):
            resp.media["warning"] = (
                f"a user of {', '.join(sorted(providers))} with this name is still admitted, and is no longer metered "
                "unless a claim names a plan; to refuse it, create the consumer again and suspend it"
            )

    def add_key(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        given = decode_body(req, NewKey)
        with self._editing(req, resp, [name], [given]) as editor:
            resp.media = editor.add_key(name, given)

    def change_key(self, req: falcon.Request, resp: falcon.Response, name: str, key_id: str) -> None:
        given = decode_body(req, KeyChange)
        with self._editing(req, resp, [name]) as editor:
            resp.media = editor.change_key(name, key_id, given)

    def revoke_key(self, req: falcon.Request, resp: falcon.Response, name: str, key_id: str) -> None:
        with self._editing(req, resp, [name]) as editor:
            editor.revoke_key(name, key_id)
            resp.media = {"revoked": key_id}

    @contextlib.contextmanager
    def _editing(
        self,
        req: falcon.Request,
        resp: falcon.Response,
        names: Iterable[str],
        keys: Iterable[NewKey] = (),
        *,
        save: bool = True,
    ) -> Iterator[ConsumerEditor]:
        """Yield an editor for the consumers `names`. The block sets `resp.media`, which goes to the audit log."""
        if req.method != "DELETE":
            self._require_token("granting access", "give itself a key")
        self._require_plans()
        fleet = self._service.fleet
        with changing(fleet, resp) as session:
            plan_check = PlanCheck(session, fleet.replica.id, self._service.settings.plans)
            editor = ConsumerEditor(session, _valid_names(names), keys, plan_check.find_problem)
            yield editor
            if save:
                editor.save()
        details(req).update({field: resp.media[field] for field in AUDITED if field in resp.media})

    def _require_token(self, action: str, abuse: str) -> None:
        if self._service.settings.control_token is None:
            raise falcon.HTTPForbidden(
                description=f"{action} requires a control_token, or any local process could {abuse}"
            )

    def _require_plans(self) -> None:
        if not self._service.settings.plans:
            raise falcon.HTTPConflict(
                description="consumers require `plans`, and their keys an auth provider with `api_keys.consumers: true`"
            )


def _valid_names(names: Iterable[str]) -> list[str]:
    """Leave out the names that no consumer can have. A database may not even accept them."""
    return [name for name in names if re.fullmatch(documents.NAME_PATTERN, name)]
