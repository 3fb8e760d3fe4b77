"""Support for hubs and programs of earlier releases."""
