"""Request authorization (the gate): the rights that each request needs, and the refusals.

`apis.py` names the rules of each API. With an authorizer they wrap the API's handler, so a request
passes them whether it comes directly, in parts or in an Envelope. Without one they are not installed.

Three paths ask the connection's `Rights` themselves. Fetch and ShareFetch do so at each read,
because their topics come from a session and may be read long after the request. `small_produces`
does so because it calls no handler.

Source for what each API needs: `KafkaApis` and `ControllerApis` in apache/kafka.

The rules are in one table because checks within eighty handlers could not be reviewed together, or
tested for gaps. The price is that a listing is built whole and then filtered, and that refused rows
come last in a response. Each change of the ACLs rebuilds their index, and empties the cached decisions.
"""
