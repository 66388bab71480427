"""Terminal output that commands share: tables, logs and live views."""
