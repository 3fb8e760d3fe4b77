"""The program `mpreg`: `main`, and what the commands of all distributions share.

The commands are in the folders beside this one. They import what they need when they run, so that help is quick.
"""
