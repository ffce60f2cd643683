"""A Django site that responds to a POST with the SHA-256 of its body, and to `GET /N` with N bytes."""

import hashlib
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path


def digest(request: Any) -> Any:
    return HttpResponse(hashlib.sha256(request.read()).digest())


def download(request: Any, size: int) -> Any:
    return HttpResponse(bytes(size), headers={"Content-Length": size} if "sized" in request.GET else None)


urlpatterns = [path("", digest), path("<int:size>", download)]


def wsgi() -> Any:
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test")
    return get_wsgi_application()
