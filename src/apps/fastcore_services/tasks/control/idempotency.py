"""Support for the Idempotency-Key header (draft-ietf-httpapi-idempotency-key-header) on every POST endpoint.

A request locks its key, runs, and stores its response. If the broker crashes before the response is stored, the
client's retry takes over the lock and runs again. The retry creates no second job, because it derives the same job ids
from a random seed that is stored with the key.
"""

import dataclasses
import functools
import hashlib
import math
import re
from typing import Annotated, Any
from uuid import UUID

import falcon
import msgspec
from msgspec import Raw, Struct

from fastcore_client.job import new_jid
from fastcore_services.common.control.inputs import Parameter, read_body
from fastcore_services.common.control.openapi import Endpoint, Handler
from fastcore_services.tasks.control.store_access import StoreAccess
from fastcore_services.tasks.core.job import to_json

HEADER = "Idempotency-Key"
LOCK_MS = 10_000
TTL_MS = 86_400_000  # How long a key and its response are kept.

# Matches an Idempotency-Key value: a quoted string (RFC 8941) or unquoted text.
_KEY = re.compile(r'"([ -~]{1,255})"|([!#-~][ -~]{0,254})')
_PARAMETER = Parameter(
    "A unique value. A retry with the same one gets the first response and changes nothing.",
    Annotated[str, msgspec.Meta(pattern=f"^(?:{_KEY.pattern})$")],
)
_members = msgspec.json.Decoder(dict[str, Raw]).decode


class Record(Struct, array_like=True):
    """The stored state of an idempotency key. Times are Unix milliseconds."""

    fingerprint: bytes
    seed: str
    locked_until: int
    owner: str
    """A random ID of the request attempt that has locked this key."""
    status: int = 0
    """HTTP status of the stored response, or 0 if there is none yet."""
    response: bytes = b""
    """The response to replay: the JSON body if the request succeeded, or the error message if it failed."""


_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(Record).decode


class Idempotency:
    """Wraps POST endpoints so that a retry with the same key replays the first response."""

    def __init__(self, access: StoreAccess):
        self._access = access

    def protect(self, endpoint: Endpoint) -> Endpoint:
        """Return a copy of a POST endpoint that honours the Idempotency-Key header. Other endpoints are returned
        unchanged.
        """
        if endpoint.method != "POST":
            return endpoint
        in_progress = "a request with this Idempotency-Key is in progress"
        return dataclasses.replace(
            endpoint,
            handler=functools.partial(self._handle, endpoint.handler),
            headers={HEADER: _PARAMETER},
            errors={
                **endpoint.errors,
                409: "; or ".join(filter(None, (endpoint.errors.get(409), in_progress))),
                422: "this Idempotency-Key was used for a different request",
            },
        )

    def _handle(self, handler: Handler, req: falcon.Request, resp: falcon.Response, **names: str) -> None:
        """Run `handler` and store its response under the request's idempotency key, or replay the stored response."""
        header = req.get_header(HEADER)
        if header is None:
            handler(req, resp, **names)
            return
        match = _KEY.fullmatch(header)
        if match is None:
            raise falcon.HTTPBadRequest(description=f"{HEADER} must be 1 to 255 printable ASCII characters")
        quoted_key, bare_key = match.groups()
        key = quoted_key or bare_key
        fingerprint = hashlib.sha256(to_json(req.relative_uri) + read_body(req)).digest()
        record = self._lock(key, fingerprint)
        # A nonzero status means that an earlier attempt has stored its response.
        if record.status:
            resp.set_header("Idempotent-Replayed", "true")
            if record.status >= 400:
                raise falcon.HTTPError(record.status, description=record.response.decode())
            resp.status = record.status
            resp.media = Raw(record.response)
            return
        # `identify_job` derives the job ids from this seed.
        req.context.idempotency = record.seed, math.ceil(TTL_MS / 1000)
        unlocked_record = functools.partial(msgspec.structs.replace, record, locked_until=0)
        try:
            handler(req, resp, **names)
        except falcon.HTTPError as error:
            if error.status_code == 400:  # The invalid request had no effect, so free the key for a corrected request.
                self._swap(key, record, None)
            elif error.status_code >= 500:
                # After a server error, unlock the key without storing the response, so that a retry is executed again.
                self._swap(key, record, unlocked_record())
            else:
                description = (error.description or "").encode()
                self._swap(key, record, unlocked_record(status=error.status_code, response=description))
            raise
        self._swap(key, record, unlocked_record(status=resp.status_code, response=to_json(resp.media)))

    def _lock(self, key: str, fingerprint: bytes) -> Record:
        """Lock an idempotency key for this request, unless it has a stored response, and return the key's record.

        Raises HTTP 409 if another request has locked the key, and 422 if the key was used with another request hash
        (`fingerprint`).
        """
        now = self._access.server.clock()
        wanted = Record(fingerprint, seed=new_jid(), locked_until=now + LOCK_MS, owner=new_jid())
        current = self._swap(key, None, wanted)
        if current is not None and current.fingerprint != fingerprint:
            raise falcon.HTTPError(422, description=f"this {HEADER} was used for a different request; use a new key")
        # `status` is the HTTP status of the stored response, so it is unset until an attempt has responded.
        if current is not None and not current.status and current.locked_until <= now:
            # An earlier attempt has ended without a response. Its seed makes this one choose the same job ids.
            wanted.seed = current.seed
            current = self._swap(key, current, wanted)
        # The request may go on only if the key has a response to replay, or if it holds this request's lock.
        if current is None or (not current.status and current != wanted):
            description = f"a request with this {HEADER} is in progress; retry later"
            raise falcon.HTTPConflict(description=description, headers={"Retry-After": "1"})
        return current

    def _swap(self, key: str, expected: Record | None, record: Record | None) -> Record | None:
        """Replace the key's record if it is `expected`, and return the record that the key has afterwards."""
        old = None if expected is None else _encode(expected)
        new = None if record is None else _encode(record)
        current = self._access.change(
            lambda store, now: store.swap_idempotency_record(key, old, new, now + TTL_MS, now)
        )
        return None if current is None else _decode(current)


def identify_job(req: falcon.Request, text: bytes, index: int) -> bytes:
    """Return the job JSON `text`, adding a job ID if it has none.

    Retries of a request with the same Idempotency-Key header generate the same ID. `index`, the job's position in the
    request, keeps the IDs of one request distinct.
    """
    try:
        members: dict[str, Any] = _members(text)
        if "idempotency" not in req.context:
            return text if "jid" in members else to_json({"jid": new_jid(), **members})
        seed, ttl = req.context.idempotency
        # The first half of the digest becomes the job's id, and the second half its token.
        digest = hashlib.sha256(f"{seed} {index}".encode()).hexdigest()
        custom = bytes(members.get("custom", b"null"))
        # Add a token to the job's `custom` options, by which the store recognizes a retry of this request. An invalid
        # `custom` value is left unchanged, so that `read_job` rejects it later.
        if custom == b"null" or custom.startswith(b"{"):
            client_options = {} if custom == b"null" else _members(custom)
            members["custom"] = {"enqueue_token": digest[32:], "enqueue_token_ttl": ttl, **client_options}
    except msgspec.DecodeError, RecursionError:
        return text  # Pass malformed JSON through; `read_job` reports the error later.
    return to_json({"jid": str(UUID(digest[:32], version=4)), **members})
