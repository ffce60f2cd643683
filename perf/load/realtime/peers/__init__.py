"""The shortest broadcast servers that each library's manual suggests: what somebody at /publish says goes to all at
/."""
