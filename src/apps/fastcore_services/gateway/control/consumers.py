"""Control plane endpoints that manage consumers and their API keys."""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Protocol, TypeVar

import falcon
import msgspec

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import Parameter, decode_body, link_next_page, paging
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.consumers import operations
from fastcore_services.gateway.consumers.database import Database
from fastcore_services.gateway.consumers.operations import BATCH_MAX, ConsumerChange, NewConsumer, NewKey
from fastcore_services.gateway.consumers.store import ConsumerStore
from fastcore_services.gateway.control.sharing import Sharer, share_and_report

T = TypeVar("T")
Batch = Annotated[list[NewConsumer], msgspec.Meta(max_length=BATCH_MAX)]

SEARCH = {"search": Parameter("part of a name, or a plan or group", str, ""), **paging(BATCH_MAX)}
NOT_SHARED = "saved and applied on this gateway, but not shared yet; `detail` has the reason"
ERRORS = {400: "a field is invalid", 404: "no such consumer or key", 409: "the name or key exists already"}


class ConsumerService(Sharer, Protocol):
    """The gateway's methods that these endpoints call."""

    @property
    def settings(self) -> Gateway: ...

    def consumers(self) -> ConsumerStore | None:
        """Return the consumers, or None if no provider uses them."""
        ...


class ConsumerViews:
    """Handlers for /consumers. A request is one transaction."""

    def __init__(self, service: ConsumerService):
        self._service = service
        change_endpoint = partial(Endpoint, responses={200: "saved and applied", 202: NOT_SHARED}, errors=ERRORS)
        add_endpoint = partial(
            change_endpoint, method="POST", responses={201: "a generated key is shown once", 202: NOT_SHARED}
        )
        consumer_path = "/consumers/{name}"
        self.endpoints = (
            Endpoint("/plans", "List the names of the plans.", self.plans, schema={"type": "array"}),
            Endpoint("/consumers", "List consumers by name.", self.search, schema={"type": "array"}, query=SEARCH),
            add_endpoint("/consumers", "Create a consumer.", self.create, body=NewConsumer),
            change_endpoint(
                "/consumers",
                "Create or change many consumers, and add their keys.",
                self.load,
                method="PUT",
                body=Batch,
                body_bytes=8 * 1024 * 1024,
                query={"dry_run": Parameter("true only checks the request", bool, default=False)},
            ),
            Endpoint(consumer_path, "Show a consumer.", self.show, errors={404: ERRORS[404]}),
            change_endpoint(consumer_path, "Change a consumer.", self.change, method="PUT", body=ConsumerChange),
            change_endpoint(consumer_path, "Delete a consumer and revoke its keys.", self.delete, method="DELETE"),
            add_endpoint(consumer_path + "/keys", "Generate or import a key.", self.add_key, body=NewKey),
            change_endpoint(consumer_path + "/keys/{key_id}", "Revoke a key.", self.revoke_key, method="DELETE"),
        )

    def plans(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = list(self._service.settings.plans)

    def search(self, req: falcon.Request, resp: falcon.Response, search: str, limit: int, after: str | None) -> None:
        def read_page(db: Database) -> list[dict[str, Any]]:
            # One consumer more than the limit reveals whether there is a next page.
            consumers = db.search(search, after or "", limit + 1)
            return [operations.describe(db, consumer) for consumer in consumers]

        page = self._run(read_page)
        resp.media = page[:limit]
        if len(page) > limit:
            link_next_page(req, resp, after=page[limit - 1]["name"])

    def show(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        resp.media = self._run(lambda db: operations.describe(db, operations.find(db, name)))

    def create(self, req: falcon.Request, resp: falcon.Response) -> None:
        given = decode_body(req, NewConsumer)
        plans = self._service.settings.plans
        details(req)["consumer"] = given.name
        self._write(req, resp, lambda db: operations.save(db, given, plans, "$", merge=False))

    def load(self, req: falcon.Request, resp: falcon.Response, dry_run: bool) -> None:
        """Create or update a batch of consumers in one transaction. A dry run rolls it back and shows no consumers."""
        batch: list[NewConsumer] = decode_body(req, Batch)
        save = partial(operations.save, plans=self._service.settings.plans, merge=True)
        if dry_run:
            details(req)["dry_run"] = True
        else:
            details(req)["consumers"] = [given.name for given in batch]

        def save_all(db: Database) -> dict[str, Any]:
            saved = [save(db, given, at=f"$[{index}]") for index, given in enumerate(batch)]
            return {"consumers": [] if dry_run else saved}

        self._write(req, resp, save_all, commit=not dry_run)

    def change(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        """Change the plan, groups or scopes of the consumer `name`."""
        given = decode_body(req, ConsumerChange)
        plans = self._service.settings.plans

        def apply(db: Database) -> dict[str, Any]:
            old = operations.find(db, name)
            new = operations.change(db, old, given, plans)
            return operations.describe(db, new)

        self._write(req, resp, apply)

    def delete(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        self._write(req, resp, lambda db: operations.delete(db, name))

    def add_key(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        given = decode_body(req, NewKey)
        self._write(req, resp, lambda db: operations.add_key(db, operations.find(db, name).id, given))

    def revoke_key(self, req: falcon.Request, resp: falcon.Response, name: str, key_id: str) -> None:
        self._write(req, resp, lambda db: operations.revoke_key(db, name, key_id))

    def _write(
        self,
        req: falcon.Request,
        resp: falcon.Response,
        operation: Callable[[Database], dict[str, Any]],
        *,
        commit: bool = True,
    ) -> None:
        """Run `operation` in a transaction and respond with its result. Then refresh the caches and share it."""

        def transact(db: Database) -> dict[str, Any]:
            with db.writing(commit=commit):
                return operation(db)

        if req.method != "DELETE" and self._service.settings.control_token is None:
            raise falcon.HTTPForbidden(
                description="granting access requires a control_token, or any local process could give itself a key"
            )
        store = self._store()
        self._service.share("consumers")  # The operation must see what other gateways have acknowledged.
        if store.problem:
            raise falcon.HTTPServiceUnavailable(description=store.problem)
        result = self._run(transact)
        resp.media = result
        details(req).update({field: result[field] for field in ("plan", "groups", "scopes", "id") if field in result})
        store.refresh()
        share_and_report(self._service, "consumers", req, resp)

    def _run(self, operation: Callable[[Database], T]) -> T:
        """Run `operation` in the database's thread, and translate its errors to HTTP errors."""
        try:
            return self._store().execute(operation)
        except operations.RefusedError as error:
            status, message = error.args
            raise falcon.HTTPError(status, description=message) from None
        except OSError as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None

    def _store(self) -> ConsumerStore:
        if (store := self._service.consumers()) is None:
            raise falcon.HTTPConflict(description="consumers require an auth provider with `api_keys.consumers: true`")
        return store
