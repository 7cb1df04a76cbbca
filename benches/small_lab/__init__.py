"""The parts of benches/small_machine.py."""
