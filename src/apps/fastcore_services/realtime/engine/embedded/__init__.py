"""The embedded engine, which keeps channels in memory shared by the workers of one machine."""
