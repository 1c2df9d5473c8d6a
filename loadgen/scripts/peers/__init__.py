"""The parts of loadgen/scripts/compare-peers."""
