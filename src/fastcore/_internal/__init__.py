"""Modules that only the toolkit and the services use. They can change in any release."""
