"""Webhooks as FastAPI endpoints."""

from fastapi import HTTPException, Request

from fastcore_client.realtime.errors import WebhookError
from fastcore_client.realtime.webhooks import verify_webhook


async def require_secret(request: Request) -> None:
    """Refuse every caller but the real-time server. Use it as a dependency of the webhooks' router."""
    try:
        verify_webhook(request.headers)
    except WebhookError as error:
        raise HTTPException(400, str(error)) from None
