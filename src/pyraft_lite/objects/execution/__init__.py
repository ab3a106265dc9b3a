"""Runs one method of the application, and inspects its code for mistakes."""
