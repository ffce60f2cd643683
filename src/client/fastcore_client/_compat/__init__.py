"""Every use of another library's internals, one module per library."""
