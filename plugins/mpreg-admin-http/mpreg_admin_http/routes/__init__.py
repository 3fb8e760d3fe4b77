"""The routes of the API, in a module for each topic. `table` lists them all."""
