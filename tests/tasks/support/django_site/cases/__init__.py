"""Tests that need a configured Django. test_django.py runs them in pytest processes of their own."""
