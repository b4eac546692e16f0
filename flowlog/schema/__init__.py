"""One description of a type, and its translation to and from each format.

`model` is the description, and `stored` is its JSON. `annotations` reads a declared type, and `inference`
finds the type of undeclared data with the parser in `spellings`. Every other module is named after
its format. Only `arrow` and `protobuf` import an optional library.
"""
