"""Start-up, reload, logging and supervision of a service's processes."""
