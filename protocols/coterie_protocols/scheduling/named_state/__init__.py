"""Which named state a job uses, and the order of its writers. See SPEC.md section 7.12."""
