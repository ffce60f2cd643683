"""What happens on the connections of one worker."""
