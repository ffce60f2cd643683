"""Job stores: the common interface and its embedded and PostgreSQL implementations."""
