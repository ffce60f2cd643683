"""JSON Web Tokens and the keys they are signed with, for every service that believes them."""
