"""Quorum decisions: the Paxos algorithm, the voters, and the sequence of decisions that the coterie shares."""
