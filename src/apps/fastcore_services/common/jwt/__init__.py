"""Parsing of JSON Web Tokens, and management of the keys that verify them."""
