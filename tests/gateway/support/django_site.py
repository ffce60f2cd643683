"""A small Django project with the admin, uploads and static files. `create()` sets it up in the working directory."""

import hashlib
import sys
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.files.storage import default_storage
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

USER = "admin"
PASSWORD = "correct horse"
urlpatterns: list[Any] = []


@csrf_exempt
def echo(request: Any, **_: str) -> Any:
    """Respond with the request as Django sees it."""
    body = hashlib.sha256(request.body).hexdigest()
    return JsonResponse({"url": request.build_absolute_uri(), "method": request.method, "body": body, **request.GET})


@csrf_exempt
def upload(request: Any) -> Any:
    file = request.FILES["file"]
    default_storage.delete(file.name)
    return HttpResponse(default_storage.url(default_storage.save(file.name, file)), status=201)


def create() -> Any:
    """Create the database, the admin user and the static directory, and return the WSGI application."""
    apps = ["admin", "auth", "contenttypes", "sessions", "messages", "staticfiles"]
    processors = [
        "django.template.context_processors.request",
        "django.contrib.auth.context_processors.auth",
        "django.contrib.messages.context_processors.messages",
    ]
    settings.configure(
        SECRET_KEY="test",
        ALLOWED_HOSTS=["localhost"],
        ROOT_URLCONF=sys.modules[__name__],
        INSTALLED_APPS=[f"django.contrib.{name}" for name in apps],
        MIDDLEWARE=[
            "django.middleware.security.SecurityMiddleware",
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.common.CommonMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "APP_DIRS": True,
                "OPTIONS": {"context_processors": processors},
            }
        ],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}},
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        STATIC_URL="/static/",
        STATIC_ROOT=Path("static").absolute(),
        MEDIA_URL="/media/",
        MEDIA_ROOT=Path("media").absolute(),
    )
    application = get_wsgi_application()
    from django.contrib import admin, auth
    from django.db import connections

    urlpatterns[:] = [
        path("admin/", admin.site.urls),
        path("echo/", echo),
        path("echo/<path:rest>", echo),
        path("preview/", echo),
        path("preview/headers/", lambda request: JsonResponse(dict(request.headers))),
        path("upload/", upload),
        path("export/", lambda _: StreamingHttpResponse([bytes([n]) * 65536 for n in range(200)], "application/zip")),
    ]
    call_command("migrate", verbosity=0)
    call_command("collectstatic", interactive=False, verbosity=0)
    auth.get_user_model().objects.create_superuser(USER, password=PASSWORD)
    connections.close_all()
    return application
