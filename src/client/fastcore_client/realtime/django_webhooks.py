"""Webhooks as Django views."""

import functools
import json
from collections.abc import Callable
from typing import Any

from django.http import HttpRequest, HttpResponse, HttpResponseBadRequest, HttpResponseNotAllowed, JsonResponse

from fastcore_client.realtime.errors import WebhookError
from fastcore_client.realtime.webhooks import deny, verify_webhook

Handler = Callable[[Any, dict[str, Any]], dict[str, Any]]
View = Callable[[HttpRequest], HttpResponse]

# Client libraries reconnect after the first of these close codes, but not after the second.
RECONNECT = 4001
LOGIN_REQUIRED = 4501


def webhook(handler: Handler) -> View:
    """Turn `handler(request, event)` into a view that only the real-time server can call, for a logged-in user.

    `event` is the webhook's decoded body. The handler returns `allow(...)` or `deny(...)`.
    """

    @functools.wraps(handler)
    def handle_with_login(request: Any, event: dict[str, Any]) -> dict[str, Any]:
        is_notification = "client" not in event  # No client has caused it, so it has no cookie.
        if is_notification or request.user.is_authenticated:
            return handler(request, event)
        # A client that is already connected may have a newer cookie than the one that the server has kept.
        code = RECONNECT if event.get("user") else LOGIN_REQUIRED
        return {"disconnect": {"code": code, "reason": "login required"}}

    return webhook_without_login(handle_with_login)


def webhook_without_login(handler: Handler) -> View:
    """Do what `webhook` does, but also for clients without a Django session, such as those with a token."""

    @functools.wraps(handler)
    def view(request: HttpRequest) -> HttpResponse:
        if request.method != "POST":
            return HttpResponseNotAllowed(["POST"])
        try:
            verify_webhook(request.headers)
        except WebhookError as error:
            return HttpResponseBadRequest(str(error))
        try:
            event = json.loads(request.body)
        except (ValueError, RecursionError):  # The body includes data from the client.
            return JsonResponse(deny("invalid data", 400))
        return JsonResponse(handler(request, event))

    # No browser has the secret, so CSRF is impossible. LoginRequiredMiddleware would respond with a redirect.
    vars(view).update(csrf_exempt=True, login_required=False)
    return view
