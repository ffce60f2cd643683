"""The task queue's conditions, and the checks that observe them. See `fastcore_services.common.problems`."""
