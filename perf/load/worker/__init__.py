"""Load tests of the gunicorn worker."""
