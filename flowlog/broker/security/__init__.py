"""Who is on the other end of a connection: TLS, logins, and this node's own login to others."""
