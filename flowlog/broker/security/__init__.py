"""The broker's authentication: TLS, logins, and this node's own login to others."""
