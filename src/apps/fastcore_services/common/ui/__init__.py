"""The shell and the shared components of the web UIs."""
