"""Loading and validation of settings from files, the environment and flags."""
