"""The simulation of held retention: groups hold topics while brokers fail and a disk runs short."""
