"""Share groups (KIP-932), in which several members may read the same partition."""
