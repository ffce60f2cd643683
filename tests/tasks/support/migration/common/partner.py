"""The client of the shop's partner, which handles payments, shipping and mail."""

import os

import requests


class UnavailableError(Exception):
    """The request may succeed later."""


def call(action: str, subject: int | str) -> str:
    url = f"{os.environ['PARTNER_URL']}/{action}/{subject}"
    response = requests.post(url, headers={"Release": os.environ["RELEASE"]}, timeout=100)
    if response.status_code == 503:
        raise UnavailableError(url)
    response.raise_for_status()
    return response.text
