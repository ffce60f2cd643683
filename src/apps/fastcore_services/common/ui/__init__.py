"""The HTML page, styles and components that the console pages of all services share."""
