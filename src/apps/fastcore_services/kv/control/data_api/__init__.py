"""The endpoints behind the key browser, which acts as an ordinary client of the store."""
