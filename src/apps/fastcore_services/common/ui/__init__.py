"""The HTML page, styles and components that the web UIs of all services share."""
