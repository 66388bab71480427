"""Commands that inspect or change the coterie: members, secrets, tasks and blobs."""
