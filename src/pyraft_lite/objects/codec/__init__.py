"""Turns the values of a program into bytes and back: the state, arguments, results and exceptions."""
