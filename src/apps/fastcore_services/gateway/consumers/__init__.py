"""The documents of the consumer API, and the rules by which they change the consumers in the store."""
