"""Code that all four services share. It imports none of them."""
