"""Flask hello world application for the WSGI server comparison."""

import flask

app = flask.Flask(__name__)


@app.get("/")
def hello() -> flask.Response:
    """Respond with 13 bytes of text."""
    return flask.Response("hello, world\n", mimetype="text/plain")
