"""Stands for an installed package, which knows only Celery."""

from celery import shared_task


@shared_task
def send(address):
    return f"sent to {address}"
