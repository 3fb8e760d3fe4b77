"""The tags by which a model server's instance says what it serves. Its check `mpreg-openai://` keeps them current.

Each model is a tag of its own, so that several can share one instance and its slots.
"""

from collections.abc import Iterable, Mapping

from mpreg_core.limits import TAG_BYTES_MAX

MODEL, HASHED_MODEL = "mpreg.model/", "mpreg.model#"
"""The starts of those tags. A name that is too long for a request's tag has a second one with its hash."""

DEFAULT_MODEL_TAG = ":latest"
"""A request for the model `NAME` also finds Ollama's `NAME:latest`."""

MODEL_SCHEMES = {"mpreg-openai": "http", "mpreg-openais": "https"}
"""The schemes of that check, each with that of its requests."""


def model_tag(model: str) -> dict[str, str]:
    """Return the `tags` of a request for the instances that serve a model."""
    if len(name := (MODEL + model).encode(errors="replace")) <= TAG_BYTES_MAX:
        return {MODEL + model: ""}
    from hashlib import sha256  # few programs need it

    return {HASHED_MODEL + sha256(name).hexdigest(): ""}


def models_in(tags: Mapping[str, str]) -> list[str]:
    """Return the models that an instance with these tags serves."""
    return [name.removeprefix(MODEL) for name in tags if name.startswith(MODEL)]


def with_models(tags: Mapping[str, str], models: Iterable[str]) -> dict[str, str]:
    """Return tags that name just these models."""
    result = {name: value for name, value in tags.items() if not name.startswith((MODEL, HASHED_MODEL))}
    for model in sorted(models):
        result |= {MODEL + model: "", **model_tag(model)}
    return result
