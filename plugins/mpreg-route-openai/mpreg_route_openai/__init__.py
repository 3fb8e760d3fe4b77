"""The gateway's route for OpenAI's API. It reads requests, and never changes them or reads a response.

1. `route.py` matches the paths, and decides.
2. `json_bodies.py` and `multipart.py` find the `model` in a body, and `prompts.py` makes the affinity of its prompt.
3. `models.py` knows from the catalog which services have that model.
4. `errors.py` gives each error the form that the SDKs expect.
"""

__version__ = "0.6.0"
