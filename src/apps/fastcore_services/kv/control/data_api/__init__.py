"""The endpoints behind the key browser and the command console, which act as an ordinary client of the store."""
