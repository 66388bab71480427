"""What the generated jobs of commands and of Python workflows share: their steps, and what their programs need."""
