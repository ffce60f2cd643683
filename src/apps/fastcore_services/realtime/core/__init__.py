"""What the real-time backend decides, without sockets, clocks and stores."""
