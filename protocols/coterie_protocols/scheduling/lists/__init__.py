"""The local rules for the dispatcher and the pilots of a list (SPEC.md, section 8). None affects derived state."""
