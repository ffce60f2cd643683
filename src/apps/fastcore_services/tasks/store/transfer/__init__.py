"""Moves the contents of an embedded store to PostgreSQL. It needs the optional package psycopg."""
