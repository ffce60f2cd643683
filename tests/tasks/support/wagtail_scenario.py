"""Edits a generated Wagtail site, and checks that each background task takes effect only once a worker has run it.

test_wagtail_tutorial.py runs this script in `manage.py shell`, and passes the URL of a cache server as CACHE_URL.
"""

import io
import os
import urllib.request
from pathlib import Path

from django.core.files.base import ContentFile
from django.db import transaction
from django.test import Client
from home.models import HomePage
from PIL import Image as Picture
from wagtail.documents.models import Document
from wagtail.images.models import Image
from wagtail.models import Collection, ReferenceIndex

from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.django_projects import Project


def is_found(title: str) -> bool:
    return f">{title}</a>".encode() in Client().get("/search/", {"query": title}).content


def purged() -> str:
    with urllib.request.urlopen(os.environ["CACHE_URL"]) as response:  # noqa: S310
        return str(response.read().decode())


def add_image(title: str) -> Image:
    data = io.BytesIO()
    Picture.new("RGB", (400, 400)).save(data, "PNG")
    collection = Collection.get_first_root_node().add_child(name=title)
    return Image.objects.create(title=title, file=ContentFile(data.getvalue(), f"{title}.png"), collection=collection)


def main() -> None:
    with transaction.atomic():
        page = HomePage.objects.get().add_child(instance=HomePage(title="Aardvark", slug="aardvark"))
        page.save_revision().publish()
        image = add_image("portrait")
        document = Document.objects.create(title="terms", file=ContentFile(b"text", "terms.txt"))
        files = [Path(document.file.path), Path((unused := add_image("unused")).file.path)]
        document.delete()
        unused.delete()
    effects = {
        "search index": lambda: is_found("Aardvark"),
        "reference index": lambda: ReferenceIndex.get_references_for_object(image).exists(),
        "focal point": lambda: Image.objects.get(pk=image.pk).has_focal_point(),
        "file deletion": lambda: not any(file.exists() for file in files),
        "cache purge": lambda: "/aardvark/" in purged(),
    }
    assert not [name for name, has_happened in effects.items() if has_happened()]
    with Project(Path()).running("manage.py", "fastcore_worker", "--concurrency=1"):
        for name, has_happened in effects.items():
            eventually(has_happened, name, 6 * SECONDS)  # The worker first has to import Wagtail.
