"""Online backup and restore of the key-value store through its RESP port."""
