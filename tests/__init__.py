"""The test suite. docs/testing.md describes its tiers and layout."""
