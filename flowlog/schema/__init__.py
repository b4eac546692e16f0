"""One description of a type, and its translation to and from each format.

`model` is the description, and `stored` is its JSON. `annotations` reads a declared type, and `inference`
finds the type of undeclared data with the parser in `spellings`; `class_finder` and `class_text` make a
class of it. Every other module is named after
its format. Only `arrow` and `protobuf` import an optional library.
"""
