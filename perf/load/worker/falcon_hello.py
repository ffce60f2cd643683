"""Falcon hello world application for the WSGI server comparison."""

import falcon


class Hello:
    """Responds with 13 bytes of text."""

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type = falcon.MEDIA_TEXT
        resp.text = "hello, world\n"


app = falcon.App()
app.add_route("/", Hello())
