"""The operators of the *views' task*, in which SQL views run so that they publish only true answers.

`topology/passes/gathering.py` has the drawing.
"""
