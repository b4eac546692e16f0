"""People's logins and rights, as the cluster decides them."""
