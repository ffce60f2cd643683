"""Backs up and restores everything that `fastcore up` keeps, with the backup code of each service."""
