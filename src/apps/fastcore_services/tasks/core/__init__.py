"""The broker's domain logic. It performs no I/O and takes the current time as an argument."""
