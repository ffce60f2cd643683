"""Request and response hooks for the gateway's tests."""

from typing import Any

from gevent import event, socket

from fastcore.hooks import DirectResponse, Request, Response


def mark(request: Request) -> None:
    request.headers["X-Marked"] = f"{request.method} {request.path} {request.client} {request.user}"
    request.headers.pop("X-Secret", None)
    request.headers.add("X-Twice", "1")
    request.headers.add("X-Twice", "2")


def move(request: Request) -> None:
    request.path = "/moved" + request.path
    request.query = "a=1&b=%20"


def set_tenant(request: Request) -> None:
    request.headers["X-Tenant"] = "good"
    request.headers.pop("X-Internal", None)


def move_to_query(request: Request) -> None:
    request.path = f"/files/{request.query}"
    request.query = None


def drop_tracking(request: Request) -> None:
    kept = [pair for pair in (request.query or "").split("&") if not pair.startswith("utm_")]
    request.query = "&".join(kept) or None


def move_language(request: Request) -> None:
    if request.query:
        request.headers["X-Lang"] = request.query.removeprefix("lang=")
    else:
        request.headers.pop("X-Lang", None)
    request.query = None


def noop(request: Request) -> None:
    """Leave the request unchanged."""


def refuse(request: Request) -> DirectResponse | None:
    if request.path == "/no":
        return DirectResponse(403, "not you\n", {"X-Why": "because"})
    return DirectResponse(204) if request.path == "/empty" else None


def require_pass(request: Request) -> DirectResponse | None:
    has_pass = "X-Pass" in request.headers or "X-Forged-Pass" in request.headers
    return None if has_pass else DirectResponse(403, "no pass\n")


def uppercase_body(request: Request) -> None:
    request.body = request.body.upper()


def grow(request: Request) -> None:
    request.body *= 100


def add_field(request: Request) -> None:
    value: Any = request.json()
    value["added"] = "ü"
    request.set_json(value)


def sign(response: Response) -> None:
    response.headers["X-Signed"] = f"{response.status} {response.client}"
    if response.headers.get("X-Teapot"):
        response.status = 418


def rewrite(response: Response) -> None:
    response.body = response.body.replace(b"secret", b"******")
    response.headers["X-Length"] = str(len(response.body))


def fail(message: Any) -> None:
    raise RuntimeError("on purpose")


def wait(message: Any) -> None:
    """Block forever."""
    event.Event().wait()


def pause(message: Any) -> None:
    """Connect to the port in the X-Gate header, and block until the test closes the connection."""
    with socket.create_connection(("127.0.0.1", int(message.headers["X-Gate"]))) as gate:
        gate.recv(1)


def read_body(message: Any) -> None:
    message.body  # noqa: B018


def inject(message: Any) -> None:
    message.headers["X-Bad"] = "a\r\nX-Evil: 1"


def smuggle(message: Any) -> None:
    message.headers["Transfer-Encoding"] = "chunked"


def change_method(request: Request) -> None:
    request.method = "POST"  # type: ignore[misc]
    request.headers["X-Changed"] = "1"


def inject_path(request: Request) -> None:
    request.path = "/a HTTP/1.1\r\nX-Evil: 1\r\nX:"


def return_nonsense(message: Any) -> Any:
    return 42


not_callable = 42


def check_session(request: Request) -> DirectResponse | None:
    """Authenticate by the cookie session=NAME, and pass the name on in place of the cookie."""
    name = request.headers.pop("Cookie", "").partition("session=")[2]
    if not name:
        return DirectResponse(401, "log in\n")
    request.headers["X-Session"] = name
    return None


def select_tenant(request: Request) -> None:
    request.path = f"/{request.headers.get('X-Tenant', 'nobody')}{request.path}"


def identify_if_known(request: Request) -> None:
    if "X-Id" in request.headers:
        request.headers["X-Who"] = request.headers.pop("X-Id")


def exchange_token(request: Request) -> None:
    request.headers["X-Who"] = request.headers.pop("X-Token", "nobody")
