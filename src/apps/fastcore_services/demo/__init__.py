"""The demo application that `fastcore up` runs."""
