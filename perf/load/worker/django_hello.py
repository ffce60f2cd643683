"""Django hello world application for the WSGI server comparison. CommonMiddleware adds the Content-Length."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path


def hello(request: HttpRequest) -> HttpResponse:
    """Respond with 13 bytes of text."""
    return HttpResponse("hello, world\n", content_type="text/plain")


urlpatterns = [path("", hello)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=["django.middleware.common.CommonMiddleware"])
app = get_wsgi_application()
