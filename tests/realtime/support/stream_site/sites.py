"""The same view in each framework. It lets only the user "ann" read a stream."""

from typing import Any

PAGE = """<!doctype html><html lang="en"><title>Answer</title><pre id="answer"></pre><script>
const answer = document.getElementById("answer");
const source = new EventSource(location.pathname.replace("/pages/", "/events/"));
window.resets = 0;
source.onmessage = (event) => answer.append(event.data);
source.addEventListener("reset", () => { answer.replaceChildren(); window.resets++; });
source.addEventListener("end", (event) => { window.end = JSON.parse(event.data); });
</script>"""
HTMX_PAGE = """<!doctype html><html lang="en"><title>Answer</title>
<script src="/npm/htmx.org/dist/htmx.js"></script><script src="/npm/htmx-ext-sse/sse.js"></script>
<div hx-ext="sse" sse-connect="/events/{}" sse-close="end">
  <pre id="answer" sse-swap="message" hx-swap="beforeend"></pre>
  <div sse-swap="reset" hx-target="#answer"></div>
</div>"""


def flask_app() -> Any:
    import os

    from flask import Flask, abort, request, send_from_directory

    from fastcore_client.realtime.flask import stream_response

    app = Flask(__name__)

    @app.get("/events/<job_id>")
    def events(job_id: str) -> Any:
        if request.cookies.get("user") != "ann":
            abort(403)
        response = stream_response(job_id)
        response.headers["Access-Control-Allow-Origin"] = "https://app.example"
        return response

    app.get("/news", endpoint="news")(lambda: stream_response(channel="news"))
    app.get("/pages/<job_id>", endpoint="page")(lambda job_id: PAGE)
    app.get("/htmx/<job_id>", endpoint="htmx")(lambda job_id: HTMX_PAGE.format(job_id))
    app.get("/npm/<path:file>", endpoint="npm")(lambda file: send_from_directory(os.environ["NODE_PATH"], file))
    return app


def fastapi_app() -> Any:
    from fastapi import Cookie, FastAPI, HTTPException
    from fastapi.middleware.gzip import GZipMiddleware

    from fastcore_client.realtime.fastapi import stream_response

    app = FastAPI()
    app.add_middleware(GZipMiddleware, minimum_size=1)

    @app.get("/events/{job_id}")
    async def events(job_id: str, user: str = Cookie("")) -> Any:
        if user != "ann":
            raise HTTPException(403)
        return stream_response(job_id)

    return app


def _falcon_view(req: Any, resp: Any, job_id: str) -> None:
    import falcon

    from fastcore_client.realtime.falcon import stream_response

    if req.cookies.get("user") != "ann":
        raise falcon.HTTPForbidden
    stream_response(resp, job_id)


def falcon_app() -> Any:
    import falcon

    class Events:
        on_get = staticmethod(_falcon_view)

    app: Any = falcon.App()
    app.add_route("/events/{job_id}", Events())
    return app


def falcon_asgi_app() -> Any:
    import falcon.asgi

    class Events:
        async def on_get(self, req: Any, resp: Any, job_id: str) -> None:
            _falcon_view(req, resp, job_id)

    app: Any = falcon.asgi.App()
    app.add_route("/events/{job_id}", Events())
    return app


urlpatterns: list[Any] = []


def _configure_django() -> None:
    from django.conf import settings
    from django.http import HttpResponseForbidden
    from django.urls import path

    from fastcore_client.realtime.django import stream_response

    def events(request: Any, job_id: str) -> Any:
        if request.COOKIES.get("user") != "ann":
            return HttpResponseForbidden()
        return stream_response(job_id)

    middleware = ["django.middleware.gzip.GZipMiddleware", "django.middleware.common.CommonMiddleware"]
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=middleware)
    urlpatterns.append(path("events/<job_id>", events))


def django_app() -> Any:
    from django.core.wsgi import get_wsgi_application

    _configure_django()
    return get_wsgi_application()


def django_asgi_app() -> Any:
    from django.core.asgi import get_asgi_application

    _configure_django()
    return get_asgi_application()
